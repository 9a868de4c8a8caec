"""Finds the variables that this machine's cron gives each command, besides the crontab's own."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

ROOT = Path("/")
MAX_BYTES = 1 << 20
CRON_PATH = "/usr/bin:/bin"
CRONIE_PATH = "/usr/bin:/bin:/usr/sbin:/sbin"
# Assumed if cron passes on its own PATH (`-P`, as on Ubuntu), and no file of PAM sets one.
_INHERITED_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/snap/bin"
_SET_BY_CRON = ("HOME", "LOGNAME", "USER", "SHELL", "MAILTO", "MAILFROM")
_UNITS = ("etc/systemd/system", "usr/lib/systemd/system", "lib/systemd/system")
_OPTIONS = ("etc/default/cron", "etc/sysconfig/crond")
_KEEPS_PATH = re.compile(
    r"^(?:ExecStart|EXTRA_OPTS|CRONDARGS)=.*(?<![\w-])-[a-zA-Z]*P", re.MULTILINE
)
_VARIABLE = re.compile(r"\s*(?:export\s+)?([A-Za-z_]\w*)=([^#]*)", re.ASCII)
_INCLUDE = re.compile(r"(?:@include|\S+\s+(?:include|substack))\s+([\w.-]+)")


class CronEnvironment(NamedTuple):
    """The variables that cron gives each command, and where they come from."""

    variables: dict[str, str]  # always with PATH
    files: tuple[str, ...] = ()  # the files that we took variables from, such as /etc/environment
    unread: tuple[str, ...] = ()  # files like pam_env.conf, whose rules we report but don't parse


UNKNOWN = CronEnvironment({"PATH": CRON_PATH})
"""What is assumed for a crontab of another machine, whose files we can't read."""


def cron_environment() -> CronEnvironment:
    """Return what the cron of Debian, Ubuntu or cronie takes from PAM, and its PATH."""
    variables: dict[str, str] = {}
    files = []
    unread = []
    for words in (*_pam_env("cron"), *_pam_env("crond")):
        parts = (word.partition("=") for word in words)
        options = {name: value for name, _, value in parts}
        rules = options.get("conffile", "/etc/security/pam_env.conf")
        if any(_statements(rules)):
            unread.append(rules)
        if options.get("readenv") == "0":
            continue
        file = options.get("envfile", "/etc/environment")
        if file_variables := _variables(file):
            variables |= file_variables
            files.append(file)
    if not _inherits_path():
        variables["PATH"] = CRONIE_PATH if has_crond() else CRON_PATH
    variables.setdefault("PATH", _INHERITED_PATH)
    inherited = {name: value for name, value in variables.items() if name not in _SET_BY_CRON}
    return CronEnvironment(inherited, tuple(dict.fromkeys(files)), tuple(dict.fromkeys(unread)))


def has_crond() -> bool:
    """Return whether this machine's cron has the name of cronie's program."""
    return any((ROOT / folder / "crond").is_file() for folder in ("usr/sbin", "usr/bin"))


def _pam_env(service: str, depth: int = 0) -> Iterator[list[str]]:
    """Yield the options of each ``pam_env`` of a service."""
    for line in _statements(f"etc/pam.d/{service}"):
        if included := _INCLUDE.match(line):
            if depth < 5:  # files can include each other
                yield from _pam_env(included[1], depth + 1)
        elif "pam_env.so" in line:
            yield line.partition("pam_env.so")[2].split()


def _variables(file: str) -> dict[str, str]:
    """Read a file as ``pam_env`` does: nothing is expanded, and ``#`` always begins a comment."""
    matches = filter(None, map(_VARIABLE.match, _statements(file)))
    return {match[1]: re.sub(r"""\A["']|["']\s*\Z""", "", match[2]).rstrip() for match in matches}


def _inherits_path() -> bool:
    """Return whether cron is started with ``-P``, as on Ubuntu."""
    for name in ("cron.service", "crond.service", "cronie.service"):
        units = [f"{folder}/{name}" for folder in _UNITS if (ROOT / folder / name).is_file()][:1]
        drop_ins = [
            str(path.relative_to(ROOT)) for path in ROOT.glob(f"{_UNITS[0]}/{name}.d/*.conf")
        ]
        lines = [line for file in (*units, *sorted(drop_ins)) for line in _statements(file)]
        commands = [line for line in lines if line.startswith("ExecStart=")]
        if commands and _KEEPS_PATH.search(commands[-1]):
            return True
    return any(_KEEPS_PATH.search(line) for file in _OPTIONS for line in _statements(file))


def _statements(file: str) -> list[str]:
    """Return the lines of a file that are neither empty nor comments; none if it can't be read."""
    path = ROOT / file.lstrip("/")
    try:
        with path.open(encoding="utf-8-sig", errors="replace") as opened:
            lines = [line.strip() for line in opened.read(MAX_BYTES).split("\n")]
    except OSError:
        return []
    return [line for line in lines if line and not line.startswith("#")]
