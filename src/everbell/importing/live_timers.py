"""Finds the timers that this machine's systemd still runs, and says how to switch them off."""

import os
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from everbell.compat.systemd.units import Directories
from everbell.domain.errors import ConfigError
from everbell.importing import record
from everbell.importing.systemctl import systemctl

_ADMIN_FOLDERS = ("etc", "run")  # where `systemctl enable` puts the links of system timers


class Timer(NamedTuple):
    """A timer, and the directories of its units."""

    name: str
    # `units.account` is the user whose own systemd has the timer, or None for the system's.
    # `units.user` is that user's name, or "root" for the system's.
    units: Directories

    @property
    def user(self) -> str:
        """The user whose own timer it is; "" = the system's."""
        return self.units.user if self.units.account else ""


def is_live(timer: Timer) -> bool:
    """Return whether a timer is enabled or active here, or is a copy of such a timer."""
    return bool(_links(timer)) or is_active(timer)


def is_active(timer: Timer) -> bool:
    """Return whether a timer waits for its next slot, even if it isn't enabled."""
    try:
        return systemctl(timer.user, "show", "--value", "-pActiveState", timer.name) == "active"
    except ConfigError:
        return False


def can_disable(timer: Timer, links: Sequence[Path]) -> bool:
    """Return whether `systemctl disable` removes these links. It leaves those of a package."""
    account = timer.units.account
    folders = [account.pw_dir.lstrip("/")] if account else _ADMIN_FOLDERS
    homes = [record.ROOT / folder for folder in folders]
    return all(link.is_symlink() and any(map(link.is_relative_to, homes)) for link in links)


def needs_mask(timer: Timer) -> bool:
    """Return whether a timer would stay enabled after `systemctl disable`."""
    return not can_disable(timer, _links(timer))


def _links(timer: Timer) -> list[Path]:
    units = timer.units
    if not units.is_live:
        home = units.account.pw_dir.lstrip("/") if units.account else ""
        folder = f"{home}/.config/systemd/user" if home else "etc/systemd/system"
        units = units.at(record.ROOT / folder)
    return [link for link in units.links() if link.name == timer.name]


def disable_commands(timers: Sequence[Timer]) -> Iterator[str]:
    """Yield the commands that switch timers off."""
    names_by_command: dict[str, list[str]] = {}
    for timer in timers:
        verb = "mask" if needs_mask(timer) else "disable"
        command = f"{_systemctl_command(timer.units)} {verb} --now"
        names_by_command.setdefault(command, []).append(timer.name)
    for command, names in names_by_command.items():
        yield f"{command} {shlex.join(names)}"


def _systemctl_command(units: Directories) -> str:
    if units.account is not None and units.account.pw_uid == os.getuid():
        return "systemctl --user"
    program = "sudo systemctl" if os.getuid() else "systemctl"
    if units.account is None:
        return program
    return f"{program} --user --machine {shlex.quote(units.user)}@"
