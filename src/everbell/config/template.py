"""Writes new configuration files, in which every setting is commented out.

The *short* file of ``everbell init`` has the settings that people often change. Its headings are
comments too, because TOML allows each heading only once, and guides tell people to append sections.
The *complete* file of ``everbell config init`` has all settings, each under its heading.

A new installation's file also gets one active line, which switches the daily reminders on. The
setting's default is off, so that an existing installation gets no messages that it didn't ask for.
"""

import contextlib
import re
import tomllib
from collections.abc import Mapping, Sequence
from itertools import groupby
from pathlib import Path
from typing import Literal

from everbell import presence
from everbell.config import toml
from everbell.config.fields import Field, all_fields, expectation, section_docs
from everbell.config.files import find_file
from everbell.config.limited_files import CONFIGURATION
from everbell.config.secrets import write_private
from everbell.domain.errors import ConfigError
from everbell.domain.messages import Do, Message

_HEAD = """\
# Configuration of an Everbell node. Each setting is shown with its default; to change one, remove
# its `#`. Flags and the variables EVERBELL_<SECTION>_<KEY> override this file.
# `everbell config check` checks it, `everbell config show --origin` shows the result.
"""


_SHORT_HEAD = """\
# The common settings of an Everbell node, with their defaults. To change one,
# remove the `#` from its line and from its [heading]. Then restart the node.
# `everbell config show` lists all settings, and you can add any of them.
# For example, `callbacks.rate` is written as `rate = 5` under [callbacks].
"""
_COMMON = {
    "server.host": '"0.0.0.0" lets other machines connect',
    "server.port": "of the API and the dashboard",
    "server.timezone": "for new jobs, such as Europe/Berlin",
    "server.public_url": "how others reach it, for links",
    "database.url": "or postgresql://USER:PASSWORD@HOST/NAME",
    "engine.max_workers": "commands and functions at once",
    "engine.history_days": "how long finished runs are kept",
    "notifications.sender": "the address that mail comes from",
    "notifications.smtp.host": "a mail server, instead of sendmail",
    "notifications.heartbeat_url": "called each minute while all is well",
}
"""The settings of the short file, each with a remark that fits beside it."""


_REMINDERS_TOML = 'alerts.remind_at = "09:00"\n'
"""A dotted key, because under a heading, the keys that scripts append would join that section."""
_REMINDERS_YAML = 'alerts.remind_at: "09:00"\n'
_DATABASE_HEADING = re.compile(r"^(# )?\[database\]\n", re.MULTILINE)


def short_config_text() -> str:
    """Return the short file, in TOML."""
    common = [all_fields()[name] for name in _COMMON]
    lines = {field.name: f"# {field.key} = {toml.value(field.default)}" for field in common}
    width = max(map(len, lines.values()))
    parts = [_SHORT_HEAD]
    for section, fields in groupby(common, key=lambda field: field.section):
        parts.append(f"\n# [{section}]\n")
        parts.extend(f"{lines[field.name]:{width}}  # {_COMMON[field.name]}\n" for field in fields)
    return "".join(parts)


def config_text(form: Literal["toml", "yaml"] = "toml") -> str:
    """Return the complete file."""
    parts = [_HEAD]
    # This setting is written with its dotted name and without a heading. The heading would collide
    # with the line that the guides put at the top.
    reminders = all_fields()["alerts.remind_at"]
    parts.append("\n" + _entry(reminders, form, reminders.name))
    others = [field for field in all_fields().values() if field is not reminders]
    for section, fields in groupby(others, key=lambda field: field.section):
        header = f"[{section}]" if form == "toml" else f"{section}:"
        parts.append(f"\n# {section_docs()[section]}\n{header}\n")
        parts.extend(_entry(field, form, field.key) for field in fields)
    return "".join(parts)


def _entry(field: Field, form: str, key: str) -> str:
    about = f"{field.doc} ({expectation(field)})" if field.doc else expectation(field)
    default = toml.value(field.default)
    if form == "yaml":
        default = default.replace(" = ", ": ")
        indent = "  " if key == field.key else ""
        return f"{indent}# {about}\n{indent}# {key}: {default}\n"
    return f"# {about}\n# {key} = {default}\n"


def write_config(
    directory: Path,
    form: Literal["toml", "yaml", "short"],
    *,
    force: bool,
    name: str | None = None,
) -> tuple[Path, bool]:
    """Write a configuration file unless the directory has one; return its path and if it is new.

    With ``name``, only a file of that name counts. With ``force``, an existing file is replaced and
    kept as ``.bak``. Raises ConfigError.
    """
    if name is not None:
        path = directory / name
        existing = path if presence.exists(path) else None
    else:
        path = directory / ("everbell.yml" if form == "yaml" else "everbell.toml")
        existing = find_file(directory)
    if existing is not None and not force:
        return existing, False
    text = short_config_text() if form == "short" else config_text(form)
    try:
        if presence.exists(path):
            write_private(_free_backup(path), path.read_bytes(), replace=False)
        write_private(path, text.encode(), replace=force)
    except OSError as error:
        message = f"can't write {path}: {error.strerror or error}"
        raise ConfigError(
            message, hint="check that the directory exists and that you can write to it"
        ) from error
    return path, True


def switch_reminders_on(path: Path) -> None:
    """Put the line for reminders at the top of a file that was just written. Raises ConfigError."""
    line = _REMINDERS_TOML if path.suffix.lower() == ".toml" else _REMINDERS_YAML
    try:
        write_private(path, line.encode() + path.read_bytes(), replace=True)
    except OSError as error:
        raise ConfigError(f"can't write {path}: {error.strerror or error}") from error


def write_cluster(path: Path, members: Sequence[str], address: str) -> Path:
    """Add the addresses of a cluster to a TOML file, which is created if it is missing.

    Raises ConfigError if the file has another format or already has addresses, OSError.
    """
    old_text = _read(path) if presence.exists(path) else short_config_text()
    section = f"[cluster]\nmembers = {toml.value(members)}\naddress = {toml.value(address)}"
    new_text, replacements = re.subn(r"(?m)^\[cluster\]", lambda _: section, old_text)
    if not replacements:
        new_text = f"{old_text}\n{section}\n"
    with contextlib.suppress(tomllib.TOMLDecodeError):
        if path.suffix == ".toml" and tomllib.loads(new_text):
            write_private(path, new_text.encode(), replace=True)
            return path
    message = f"can't add the cluster to {path}: it is not TOML, or already has addresses"
    hint = Message(t"set cluster.members and cluster.address there, and run `{Do('start')}`")
    raise ConfigError(message, hint=hint)


def write_database(path: Path, parts: Mapping[str, str]) -> bool:
    """Add keys of ``[database]`` to a generated file in which nobody has set anything.

    Return False if it is another file, or can't be written.
    """
    lines = "".join(f"{key} = {toml.value(value)}\n" for key, value in parts.items())
    with contextlib.suppress(OSError, ConfigError):
        text = _read(path)
        if _is_unedited(text):
            new_text = _DATABASE_HEADING.sub(lambda _: f"[database]\n{lines}", text, count=1)
            write_private(path, new_text.encode(), replace=True)
            return True
    return False


def _read(path: Path) -> str:
    """Return settings with LF line ends, like the lines that we add. They are saved as UTF-8."""
    return CONFIGURATION.read_text(path).replace("\r\n", "\n")


def _is_unedited(text: str) -> bool:
    """Return whether a TOML file is ours and sets nothing."""
    generated = text.removeprefix(_REMINDERS_TOML)
    if not generated.startswith((_HEAD, _SHORT_HEAD)) or not _DATABASE_HEADING.search(generated):
        return False
    try:
        sections = tomllib.loads(generated)
    except tomllib.TOMLDecodeError:
        return False
    return all(section == {} for section in sections.values())


def _free_backup(path: Path) -> Path:
    candidate = path.with_name(path.name + ".bak")
    number = 1
    while candidate.exists():
        number += 1
        candidate = path.with_name(f"{path.name}.bak{number}")
    return candidate
