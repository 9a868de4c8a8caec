"""``everbell service install``: from an installed package to a running service."""

from __future__ import annotations

import os
import pwd
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from importlib import metadata
from pathlib import Path
from typing import NamedTuple

import click

from everbell.cli.base import LazyGroup
from everbell.cli.messages import UsageError, confirm, note, say
from everbell.config.service import CONFIG, HOME, SANDBOX, SECRETS, UNIT, USER
from everbell.domain.errors import ConfigError

NAME = UNIT.name
ENABLED = UNIT.parent / "multi-user.target.wants" / NAME
SYSTEMD = Path("/run/systemd/system")
"""Exists if systemd runs this machine (``sd_booted``)."""
LINK = Path("/usr/local/bin/everbell")
SHIPPED_PROGRAM = "/opt/everbell/bin/everbell"
UNPRIVILEGED = 65534
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class Step(NamedTuple):
    """Something that isn't done yet, in words, and the function that does it."""

    text: str
    do: Callable[[], object]


@click.group(cls=LazyGroup)
def service() -> None:
    """Run Everbell as a systemd service."""


@service.command("install")
@click.option(
    "--sandbox/--no-sandbox",
    default=None,
    help="Restrict jobs (default), or leave them all rights that they have under cron.",
)
@click.option("--dry-run", is_flag=True, help="Only show what is missing.")
@click.option("--yes", "-y", is_flag=True, help="Don't ask.")
def install(*, sandbox: bool | None, dry_run: bool, yes: bool) -> None:
    """Create the user, directory, configuration and unit of a service, and start it.

    It shows the steps first, and keeps everything that exists.
    """
    if os.geteuid() != 0:
        raise UsageError(
            "only root can install a service", hint=f"sudo {_program()} service install"
        )
    program = _program()
    _check_usable(program)
    steps = _missing(program, sandbox=sandbox)
    for step in steps:
        say(f"will {step.text}")
    if not steps:
        say("the service is installed; nothing to change")
    if dry_run:
        return
    if steps:
        confirm("Continue?", yes=yes)
    for step in steps:
        step.do()
    if not SYSTEMD.is_dir():
        note(f"systemd isn't running, so start the node yourself, as {USER} in {HOME}")
    say(f"settings: {HOME / CONFIG} · log: journalctl -u everbell · commands: sudo everbell status")
    say("this link signs in to the dashboard once; `sudo everbell open` prints another one")
    click.echo(_as_service(program, "open").strip())


def _program() -> Path:
    """Return the path of this installation's ``everbell``."""
    beside = Path(sys.executable).with_name("everbell")
    return beside if beside.exists() else Path(shutil.which("everbell") or sys.argv[0]).resolve()


def _check_usable(program: Path) -> None:
    """Raise ConfigError if only root can run the program, as with one in a home directory."""
    try:
        _run(str(program), "--version", user=UNPRIVILEGED, group=UNPRIVILEGED)
    except ConfigError as error:
        hint = (
            "install it where every user can read it; in the checkout:"
            " sudo python3 -m venv /opt/everbell && sudo /opt/everbell/bin/pip install ."
        )
        message = f"the service's user couldn't run {program} ({error.message})"
        raise ConfigError(message, hint=hint) from None


def _missing(program: Path, *, sandbox: bool | None) -> list[Step]:
    """Return the steps that are left, in order. ``sandbox``: None = as it is."""
    restricted = _shipped_unit().replace(
        SHIPPED_PROGRAM, f'"{program}"' if " " in str(program) else str(program)
    )
    unrestricted = restricted.partition(SANDBOX)[0] + "".join(restricted.partition("[Install]")[1:])
    unit = unrestricted if sandbox is False else restricted
    found = UNIT.read_text() if UNIT.exists() else None
    if found not in {None, restricted, unrestricted}:
        note(f"keeping {UNIT}, which differs from this version's; remove it to get a new one")
    is_switched = sandbox is not None and found in {restricted, unrestricted} - {unit}
    useradd = ("useradd", "--system", "--user-group", "--home-dir", str(HOME), USER)
    is_set_up = (HOME / CONFIG).exists() and (HOME / SECRETS).exists()
    is_booted = SYSTEMD.is_dir()
    is_running = is_booted and _succeeds("systemctl", "is-active", "--quiet", NAME)
    steps = (
        (_has_user(), f"create the system user {USER}", partial(_run, *useradd)),
        (HOME.exists(), f"create {HOME}, which belongs to {USER}", _create_home),
        (
            is_set_up,
            "write configuration, secrets and database there",
            partial(_as_service, program, "init"),
        ),
        (os.path.lexists(LINK), f"link {LINK} to {program}", partial(LINK.symlink_to, program)),
        (
            found is not None and not is_switched,
            f"write {UNIT}, {'without' if sandbox is False else 'with'} a sandbox for jobs",
            partial(_write_unit, unit),
        ),
        (not (is_switched and is_running), "restart it", partial(_systemctl, "restart")),
        (
            ENABLED.exists() or not is_booted,
            "start it at every boot",
            partial(_systemctl, "enable"),
        ),
        (is_running or not is_booted, "start it now", partial(_systemctl, "start")),
    )
    return [Step(text, do) for is_done, text, do in steps if not is_done]


def _shipped_unit() -> str:
    """Return the unit of a checkout, or else the one that was installed with the package."""
    checkout = Path(__file__).resolve().parents[3] / "deploy" / NAME
    if checkout.exists():
        return checkout.read_text()
    return next(it for it in metadata.files("everbell") or () if it.name == NAME).read_text()


def _has_user() -> bool:
    try:
        pwd.getpwnam(USER)
    except KeyError:
        return False
    return True


def _create_home() -> None:
    HOME.mkdir(mode=0o750, parents=True)
    shutil.chown(HOME, USER, pwd.getpwnam(USER).pw_gid)


def _write_unit(text: str) -> None:
    UNIT.parent.mkdir(parents=True, exist_ok=True)
    UNIT.write_text(text)
    UNIT.chmod(0o644)


def _systemctl(verb: str) -> None:
    _run("systemctl", "daemon-reload")
    _run("systemctl", verb, NAME)


def _as_service(program: Path, *words: str) -> str:
    """Run a command of Everbell as the service's user in its directory, and return its output."""
    account = pwd.getpwnam(USER)
    return _run(str(program), *words, user=account.pw_uid, group=account.pw_gid, cwd=HOME)


def _succeeds(*words: str) -> bool:
    return subprocess.run(words, check=False).returncode == 0


def _run(
    *words: str, user: int | None = None, group: int | None = None, cwd: Path = Path("/")
) -> str:
    """Return a program's output. Raises ConfigError with its own message if it fails."""
    hint = "fix that, then run this command again; `journalctl -u everbell` has the node's log"
    try:
        done = subprocess.run(
            words,
            capture_output=True,
            text=True,
            check=False,
            cwd=cwd,
            env={"PATH": _PATH, "LANG": "C.UTF-8"},
            user=user,
            group=group,
            extra_groups=None if user is None else [],
        )
    except OSError as error:
        raise ConfigError(f"can't run {words[0]}: {error.strerror}", hint=hint) from None
    if done.returncode:
        said = " ".join(done.stderr.split())[-500:]
        raise ConfigError(f"`{shlex.join(words)}` failed: {said}", hint=hint)
    return done.stdout
