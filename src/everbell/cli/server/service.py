"""``everbell service install``: from an installed package to a running service."""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import pwd
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable, Mapping
from functools import partial
from importlib import metadata
from pathlib import Path
from typing import NamedTuple

import click

from everbell.bootstrap import left_behind
from everbell.cli.agents import JOIN, allow_http_option
from everbell.cli.base import LazyGroup, state
from everbell.cli.messages import UsageError, confirm, note, plain, say, say_verbatim
from everbell.config.agent_file import FILE_NAME, read_agent_file
from everbell.config.secrets import write_private
from everbell.config.service import (
    AGENT_HOME,
    AGENT_USER,
    HOME,
    RESTART_LINES,
    SANDBOX,
    SECRETS,
    TMP_LINES,
    TMP_UNIT,
    UNIT,
    USER,
    config_in,
    restart_stops_jobs,
)
from everbell.domain.agents.agents import Token
from everbell.domain.errors import ConfigError

SYSTEMD = Path("/run/systemd/system")
"""Exists if systemd runs this machine (``sd_booted``)."""
LINK = Path("/usr/local/bin/everbell")
SHIPPED_PROGRAM = "/opt/everbell/bin/everbell"
UNPRIVILEGED = 65534
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
EARLIER_UNITS = {
    "85a827751a38b4b706498f52ef9a9746": True,
    "95965879a970357916236f4451245b48": False,
}
"""The ``_digest`` of each unit of an earlier release, and whether it has the sandbox."""
_COMMENT_OF_1_2 = "; without log.file, the node would stop"
"""All that the unit of 1.1 and 1.2 has beyond this version's."""
_RESTART = "restart it"
NAMED = 10
"""How many running jobs a warning lists."""
_RESTARTS = (
    "# A restart lets running jobs finish. In a stop, they have execution.shutdown_grace (30 s).",
    *RESTART_LINES,
)
_STOPS = (
    "# Only the node gets SIGTERM; running jobs have execution.shutdown_grace (30 s) to finish.",
    "KillMode=mixed",
)
_KEEPS_TMP = (
    "# Without this unit, a restart would delete the files that running jobs have in /tmp.",
    "[Unit]",
    *TMP_LINES,
    "\n",
)

AGENT_ENVIRONMENT = Path("/etc/everbell-agent.env")
_NETWORK = ("SSL_CERT_FILE", "HTTPS_PROXY", "NO_PROXY", "https_proxy", "no_proxy")
"""Variables that an agent needs to reach its server."""


class Kind(NamedTuple):
    """A service. ``changes`` turn the shipped unit, which is a node's, into its own."""

    user: str
    home: Path
    mode: int
    unit: Path
    changes: tuple[tuple[str, str], ...] = ()


NODE = Kind(USER, HOME, 0o750, UNIT)
AGENT = Kind(
    AGENT_USER,
    AGENT_HOME,
    0o751,  # `import crontab` reads the agent's name
    UNIT.with_name("everbell-agent.service"),
    (
        # No second agent can start while one finishes its runs.
        ("\n".join(_RESTARTS), "\n".join(_STOPS)),
        ("\n".join(_KEEPS_TMP), ""),
        ("Everbell cron server", "Everbell agent"),
        ("service install` installs", "service install --agent` installs"),
        ("systemctl edit everbell", "systemctl edit everbell-agent"),
        ("=everbell\n", f"={AGENT_USER}\n"),
        ("StateDirectoryMode=0750", "StateDirectoryMode=0751"),
        (f"={HOME}\n", f"={AGENT_HOME}\nEnvironmentFile=-{AGENT_ENVIRONMENT}\n"),
        (f"{SHIPPED_PROGRAM} start", f"{SHIPPED_PROGRAM} agent start"),
        ("RestartSec=2", "RestartSec=10"),
        ("ExitStatus=2", "ExitStatus=2 4"),  # 4: it was removed
    ),
)


class Step(NamedTuple):
    """Something that isn't done yet, in words, and the function that does it."""

    text: str
    do: Callable[[], object]


LAZY = {
    "uninstall": (
        "everbell.cli.server.service_uninstall:uninstall",
        "Stop the service and remove it; its data stays.",
    )
}


@click.group(cls=LazyGroup, lazy=LAZY)
def service() -> None:
    """Run Everbell as a systemd service."""


@service.command("install")
@click.option("--agent", is_flag=True, help=f"Install an agent; {JOIN} has its token.")
@allow_http_option
@click.option(
    "--sandbox/--no-sandbox",
    default=None,
    help="Restrict jobs (default), or give them the same privileges as under cron.",
)
@click.option("--dry-run", is_flag=True, help="Only show what is missing.")
@click.option("--yes", "-y", is_flag=True, help="Don't ask.")
def install(
    *, agent: bool, allow_http: bool, sandbox: bool | None, dry_run: bool, yes: bool
) -> None:
    """Create the user, directory, configuration and unit of a service, and start it.

    It shows the steps first, and keeps everything that exists, except the unit of an older version.
    """
    if allow_http and not agent:
        raise UsageError("--allow-http is only for agents", hint="add --agent")
    if os.geteuid() != 0:
        hint = f"sudo {JOIN}=TOKEN {own_program()} service install --agent"
        raise UsageError(
            "only root can install a service",
            hint=hint if agent else f"sudo {own_program()} service install",
        )
    program = own_program()
    _check_usable(program)
    kind = AGENT if agent else NODE
    set_up = _join_steps(program, allow_http=allow_http) if agent else _init_steps(program)
    steps = _missing(kind, program, set_up, sandbox=sandbox)
    for step in steps:
        say(f"will {step.text}")
    if set_up and not agent:
        _warn_of_jobs_here()
    if not steps:
        say("the service is installed; nothing to change")
    if dry_run:
        return
    if steps:
        confirm("Continue?", yes=yes)
    if any(step.text == _RESTART for step in steps):
        _restart_reminder(kind).touch()
    for step in steps:
        step.do()
    _restart_reminder(kind).unlink(missing_ok=True)
    if not SYSTEMD.is_dir():
        note(f"systemd isn't running, so start it yourself, as {kind.user} in {kind.home}")
    if agent:
        say(f"settings: {config_in(kind.home)} · log: journalctl -u {kind.unit.stem}")
        return
    config = config_in(HOME)
    say(f"settings: {config} · log: journalctl -u everbell · commands: sudo everbell status")
    say("this link signs in to the dashboard once; `sudo everbell open` prints another one")
    click.echo(_as_service(kind, program, "open").strip())


def own_program() -> Path:
    """Return the path of this installation's ``everbell``."""
    beside = Path(sys.executable).with_name("everbell")
    return beside if beside.exists() else Path(shutil.which("everbell") or sys.argv[0]).resolve()


def _check_usable(program: Path) -> None:
    """Raise ConfigError if only root can run the program, as with one in a home directory."""
    try:
        run_program(str(program), "--version", user=UNPRIVILEGED, group=UNPRIVILEGED)
    except ConfigError as error:
        hint = (
            "install it where every user can read it; in the checkout:"
            " sudo python3 -m venv /opt/everbell && sudo /opt/everbell/bin/pip install ."
        )
        message = f"the service's user couldn't run {program} ({error.message})"
        raise ConfigError(message, hint=hint) from None


class _UnitPlan(NamedTuple):
    """What happens to the unit's file. ``text`` is what it contains afterwards.

    ``is_new``: there is no unit yet, or that of an earlier release.
    ``is_switched``: its sandbox is switched on or off.
    """

    text: str
    has_sandbox: bool
    is_new: bool = False
    is_switched: bool = False


def _plan_unit(kind: Kind, program: Path, *, sandbox: bool | None) -> _UnitPlan:
    """Compare the installed unit with this version's. An edited one stays, with a note."""
    quoted = f'"{program}"' if " " in str(program) else str(program)
    restricted = _shipped_unit(kind).replace(SHIPPED_PROGRAM, quoted)
    before_sandbox = restricted.partition(SANDBOX)[0]
    _, heading, install_section = restricted.partition("[Install]")
    units = {True: restricted, False: before_sandbox + heading + install_section}
    if not kind.unit.exists():
        has_sandbox = sandbox is not False
        return _UnitPlan(units[has_sandbox], has_sandbox, is_new=True)
    installed = kind.unit.read_text(errors="replace")
    had_sandbox = EARLIER_UNITS.get(_digest(installed.replace(quoted, SHIPPED_PROGRAM)))
    if had_sandbox is not None:
        has_sandbox = had_sandbox if sandbox is None else sandbox
        return _UnitPlan(units[has_sandbox], has_sandbox, is_new=True)
    installed = installed.replace(_COMMENT_OF_1_2, "")
    if installed not in units.values():
        _keep_edited(kind, installed)
    elif sandbox is not None and installed != units[sandbox]:
        return _UnitPlan(units[sandbox], sandbox, is_switched=True)
    return _UnitPlan(installed, has_sandbox=SANDBOX in installed)


def _missing(kind: Kind, program: Path, set_up: list[Step], *, sandbox: bool | None) -> list[Step]:
    """Return the steps that are left, in order. ``sandbox``: None = as it is."""
    unit = _plan_unit(kind, program, sandbox=sandbox)
    is_booted = SYSTEMD.is_dir()
    is_running = is_booted and _succeeds("systemctl", "is-active", "--quiet", kind.unit.name)
    # The new unit's signal would kill a node of an earlier release, so the old unit stops it.
    must_stop = is_running and kind is NODE and unit.is_new
    if must_stop:
        _warn_of_stop(program)
    steps = [*_account_steps(kind), *set_up]
    if not os.path.lexists(LINK):
        steps.append(Step(f"link {LINK} to {program}", partial(LINK.symlink_to, program)))
    if kind is NODE and "PrivateTmp=" in unit.text and not TMP_UNIT.exists():
        text = f"write {TMP_UNIT}, which keeps the temporary files of jobs in a restart"
        steps.append(Step(text, lambda: _write_unit(TMP_UNIT, _shipped(TMP_UNIT.name))))
    if must_stop:
        steps.append(Step("stop it", partial(run_program, "systemctl", "stop", kind.unit.name)))
    if unit.is_new or unit.is_switched:
        text = f"write {kind.unit}, {'with' if unit.has_sandbox else 'without'} a sandbox for jobs"
        steps.append(Step(text, partial(_write_unit, kind.unit, unit.text)))
    gets_credential = kind is AGENT and bool(set_up)
    gets_unit = unit.is_switched or (unit.is_new and not must_stop)
    if is_running and (gets_unit or gets_credential or _restart_reminder(kind).exists()):
        steps.append(Step(_RESTART, partial(_systemctl, kind, "restart")))
    is_enabled = (kind.unit.parent / "multi-user.target.wants" / kind.unit.name).exists()
    if is_booted and not is_enabled:
        steps.append(Step("start it at every boot", partial(_systemctl, kind, "enable")))
    if is_booted and (must_stop or not is_running):
        steps.append(Step("start it now", partial(_systemctl, kind, "start")))
    return steps


def _account_steps(kind: Kind) -> list[Step]:
    steps = []
    if not has_user(kind):
        useradd = ("useradd", "--system", "--user-group", "--home-dir", str(kind.home), kind.user)
        steps.append(Step(f"create the system user {kind.user}", partial(run_program, *useradd)))
    if not _has_home(kind):
        text = f"create {kind.home}, which belongs to {kind.user}"
        steps.append(Step(text, partial(_create_home, kind)))
    return steps


def _restart_reminder(kind: Kind) -> Path:
    """Return the file that exists until an install has restarted the service.

    After an interruption, the new unit is in place, and nothing else shows that the service still
    runs with the old one. The file is in /run, because a boot restarts the service too.
    """
    return SYSTEMD.parent.with_name(f"{kind.unit.name}.restart")


def _digest(unit: str) -> str:
    return hashlib.sha256(unit.encode()).hexdigest()[:32]


def _keep_edited(kind: Kind, unit: str) -> None:
    """Say that an edited unit stays, and which lines it lacks."""
    note(
        f"keeping {kind.unit}, which differs from this version's; to get a new one"
        " without your edits, move it away and run this command again"
    )
    if kind is NODE and restart_stops_jobs():
        tmp = ("[Unit]", *TMP_LINES) if "PrivateTmp=" in unit else ()
        note(
            "with it, a restart stops running jobs. To change that, `systemctl stop everbell`,"
            " add these lines with `systemctl edit everbell`, and start it again:"
        )
        for line in (*tmp, "[Service]", *RESTART_LINES):
            say_verbatim(f"    {line}")


def _warn_of_stop(program: Path) -> None:
    """Warn that the node is stopped, and name the jobs that are running."""
    say(
        "warning: the node must stop once to get the new unit; jobs that are still running after"
        " execution.shutdown_grace are stopped"
    )
    with contextlib.suppress(ConfigError):  # the warning holds without the names
        runs = json.loads(_as_service(NODE, program, "status", "--json"))["data"]["running"]
        names = sorted({plain(run["job"]) for run in runs})
        more = f" and {len(names) - NAMED} more" if len(names) > NAMED else ""
        say(f"running now: {', '.join(names[:NAMED]) or 'no job'}{more}")


def _warn_of_jobs_here() -> None:
    """Name the database of the current directory, which a new service doesn't use."""
    with contextlib.suppress(ConfigError):  # the service doesn't need this directory
        loaded = state().load(notes=False, own=True)
        other = left_behind.of_directory(loaded)
        if other is not None and Path(loaded.directory) != HOME:
            say(f"warning: the service starts empty, because {other.problem}")
            say("hint: to keep them, follow docs/how-to/service-from-a-directory.md instead")


def _init_steps(program: Path) -> list[Step]:
    if config_in(HOME).exists() and (HOME / SECRETS).exists():
        return []
    text = "write configuration, secrets and database there"
    return [Step(text, partial(_as_service, NODE, program, "init"))]


def _join_steps(program: Path, *, allow_http: bool) -> list[Step]:
    """Return the steps that give an agent its credential. Raises UserError without a token."""
    token = os.environ.get(JOIN, "")
    saved = read_agent_file(AGENT_HOME / FILE_NAME)
    join_token = Token.parse(token) if token else None
    if saved is not None and (join_token is None or saved.key == join_token.key):
        url = state().server or saved.url
        must_join = url != saved.url
    elif join_token is not None:
        url = state().server or join_token.url
        must_join = True
    else:
        hint = "`everbell agent add NAME` on the server prints one; put it after sudo"
        raise UsageError(f"{JOIN} has no token", hint=hint)
    network = {name: os.environ[name] for name in _NETWORK if os.environ.get(name)}
    if "SSL_CERT_FILE" in network:
        network["SSL_CERT_FILE"] = str(Path(network["SSL_CERT_FILE"]).absolute())
    words = ["agent", "start", "--join-only", "--server", url]
    if allow_http:
        words.append("--allow-http")
    join = partial(_as_service, AGENT, program, *words, env={**network, JOIN: token})
    steps = [Step(f"join {url}", join)] if must_join else []
    # An install that was interrupted after the join is repeated with the same token.
    if network and token and (must_join or not AGENT_ENVIRONMENT.exists()):
        lines = "".join(f"{name}={shlex.quote(value)}\n" for name, value in network.items())
        write_environment = partial(write_private, AGENT_ENVIRONMENT, lines.encode(), replace=True)
        steps.append(Step(f"write {', '.join(network)} to {AGENT_ENVIRONMENT}", write_environment))
    return steps


def _shipped(name: str) -> str:
    """Return a unit of a checkout, or else the one that was installed with the package."""
    checkout = Path(__file__).resolve().parents[4] / "deploy" / name
    installed = (file for file in metadata.files("everbell") or () if file.name == name)
    return checkout.read_text() if checkout.exists() else next(installed).read_text()


def _shipped_unit(kind: Kind) -> str:
    text = _shipped(UNIT.name)
    for old, new in kind.changes:
        text = text.replace(old, new)
    return text


def has_user(kind: Kind) -> bool:
    """Return whether the service's user exists."""
    try:
        pwd.getpwnam(kind.user)
    except KeyError:
        return False
    return True


def _has_home(kind: Kind) -> bool:
    """Return whether the directory exists. An interrupted install leaves it empty, and root's."""
    if not kind.home.exists():
        return False
    return kind.home.stat().st_uid != 0 or any(kind.home.iterdir())


def _create_home(kind: Kind) -> None:
    kind.home.mkdir(mode=kind.mode, parents=True, exist_ok=True)
    shutil.chown(kind.home, kind.user, pwd.getpwnam(kind.user).pw_gid)


def _write_unit(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o644)


def _systemctl(kind: Kind, verb: str) -> None:
    run_program("systemctl", "daemon-reload")
    run_program("systemctl", verb, kind.unit.name)


def _as_service(
    kind: Kind, program: Path, *words: str, env: Mapping[str, str] | None = None
) -> str:
    """Run a command of Everbell as the service's user in its directory, and return its output."""
    account = pwd.getpwnam(kind.user)
    return run_program(
        str(program), *words, user=account.pw_uid, group=account.pw_gid, cwd=kind.home, env=env
    )


def _succeeds(*words: str) -> bool:
    return subprocess.run(words, check=False).returncode == 0


def run_program(
    *words: str,
    user: int | None = None,
    group: int | None = None,
    cwd: Path = Path("/"),
    env: Mapping[str, str] | None = None,
) -> str:
    """Return a program's output. Raises ConfigError with its own message if it fails."""
    hint = "fix that, then run this command again; `journalctl -u 'everbell*'` has the log"
    try:
        process = subprocess.run(
            words,
            capture_output=True,
            text=True,
            check=False,
            cwd=cwd,
            env={"PATH": _PATH, "LANG": "C.UTF-8", **(env or {})},
            user=user,
            group=group,
            extra_groups=None if user is None else [],
        )
    except OSError as error:
        raise ConfigError(f"can't run {words[0]}: {error.strerror}", hint=hint) from None
    if process.returncode:
        error_text = " ".join(process.stderr.split())[-500:]
        raise ConfigError(f"`{shlex.join(words)}` failed: {error_text}", hint=hint)
    return process.stdout
