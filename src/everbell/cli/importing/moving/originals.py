"""Switches crontab lines and timers off and on. Each step can be repeated after a crash."""

from __future__ import annotations

import contextlib
import hashlib
import os
import pwd
import shutil
import time
from collections.abc import Sequence
from pathlib import Path

from everbell.cli.importing.moving import record
from everbell.cli.importing.moving.record import MovedJob, Original
from everbell.cli.input_files import CRONTAB
from everbell.cli.messages import say
from everbell.compat.crontab import files, moved
from everbell.compat.systemd.accounts import account_of, acting_as
from everbell.telemetry.clock import SystemClock

QUIET_S = (5, 50)
"""The part of a minute in which cron has started its jobs, and won't look at its files soon."""


def digest(data: bytes) -> str:
    """Return what identifies a content."""
    return hashlib.sha256(data).hexdigest()


def wait_for_quiet() -> None:
    """Wait until cron is between two minutes.

    It reads changed files at the start of a minute, just before it runs that minute's lines. So
    after a change in between, cron and Everbell agree on which of them has the next slot.
    """
    second = SystemClock().now_us() / 1e6 % 60
    if not QUIET_S[0] <= second <= QUIET_S[1]:
        wait_s = (QUIET_S[0] - second) % 60
        say(f"waiting {wait_s:.0f} s, until this minute's jobs have started")
        time.sleep(wait_s)  # noqa: TID251  (a command that waits for cron)


def switch_off(original: Original) -> None:
    """Switch a timer off, or a crontab's lines if it hasn't changed since the import."""
    if original.path:
        data = _content(original)
        if digest(data) == original.digest:
            lines = {job.line for job in original.jobs}
            _replace(Path(original.path), moved.switched_off(data, lines))
        return
    if _is_orphan(original):
        return
    with _as_owner(original):
        for link in original.links:
            Path(link).unlink(missing_ok=True)
    # The service that the timer has started continues.
    if _systemctl(original, "show", "--value", "-pActiveState", original.timer) != "inactive":
        _systemctl(original, "stop", original.timer)
    _systemctl(original, "daemon-reload")


def jobs_off(original: Original) -> list[MovedJob]:
    """Return the jobs whose line or timer is switched off, and can be switched on again."""
    if not original.path:
        return [] if jobs_on(original) or _is_orphan(original) else list(original.jobs)
    lines = set(moved.lines_of(_content(original)))
    return [it for it in original.jobs if moved.MARK + it.line in lines and it.line not in lines]


def jobs_on(original: Original) -> list[MovedJob]:
    """Return the jobs that cron or systemd runs."""
    if not original.path:
        return list(original.jobs) if any(map(os.path.lexists, original.links)) else []
    back = set(returned(original.path, original.jobs, _content(original)).values())
    return [it for it in original.jobs if it in back]


def returned(path: str, jobs: Sequence[MovedJob], data: bytes) -> dict[int, MovedJob]:
    """Return the moved job of each line that is back in a crontab, even changed, by its number."""
    system, lines = not files.is_spool(Path(path).parent), moved.lines_of(data)
    found = moved.returned([it.line for it in jobs], lines, system=system)
    return {at + 1: jobs[index] for at, index in found.items()}


def is_running(original: Original) -> bool:
    """Return whether the service of a timer is still running."""
    if not original.service or _is_orphan(original):
        return False
    found = _systemctl(original, "show", "--value", "-pSubState", original.service)
    return found not in {"", "dead", "exited", "failed"}


def switch_on(original: Original, jobs: Sequence[MovedJob]) -> None:
    """Let cron run the lines of these jobs again, or systemd the timer."""
    if original.path:
        data = _content(original)
        if (restored := moved.switched_on(data, [job.line for job in jobs])) != data:
            _replace(Path(original.path), restored)
        return
    if not jobs or _is_orphan(original):
        return
    account = account_of(original.user) if original.user else None
    state = f"{account.pw_dir}/.local/share" if account else "/var/lib"
    stamp = record.ROOT / state.lstrip("/") / f"systemd/timers/stamp-{original.timer}"
    with _as_owner(original):
        # With Persistent=, the timer would catch up on a slot that Everbell has run.
        with contextlib.suppress(FileNotFoundError):
            os.utime(stamp)
        for link, target in original.links.items():
            Path(link).parent.mkdir(parents=True, exist_ok=True)
            with contextlib.suppress(FileExistsError):
                Path(link).symlink_to(target)
    _systemctl(original, "daemon-reload")
    if _systemctl(original, "show", "--value", "-pLoadState", original.timer) in {"", "loaded"}:
        _systemctl(original, "start", original.timer)
    else:
        say(f"warning: systemd can't load {original.name} any more, so it doesn't run")


def _is_orphan(original: Original) -> bool:
    return bool(original.user) and account_of(original.user) is None


def _content(original: Original) -> bytes:
    path = Path(original.path)
    return CRONTAB.read_bytes(path) if path.is_file() else b""


def _replace(link: Path, data: bytes) -> None:
    """Replace a crontab at once, and keep its owner, mode and security label."""
    path = link.resolve()
    status = path.stat()
    temporary = path.with_name(f".{path.name}.everbell")  # cron ignores such names
    temporary.unlink(missing_ok=True)
    with os.fdopen(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(data)
        file.flush()
        opened = f"/dev/fd/{file.fileno()}"  # others may be able to replace the name
        os.fchown(file.fileno(), status.st_uid, status.st_gid)
        shutil.copystat(path, opened)
        os.utime(file.fileno())
        os.fsync(file.fileno())
    temporary.replace(path)
    os.utime(link.parent)  # cron looks at the directory first
    folder = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)


def _as_owner(original: Original) -> contextlib.AbstractContextManager[None]:
    """Use a user's files with that user's rights: their links can lead anywhere."""
    return acting_as(pwd.getpwnam(original.user)) if original.user else contextlib.nullcontext()


def _systemctl(original: Original, verb: str, *words: str) -> str:
    """Ask the systemd that has a timer; "" if it isn't running, as for a user who is logged out."""
    from everbell.cli.server.service import run_program  # `doctor` can do without it

    arguments = (verb, *words[:-1], "--", *words[-1:])
    if not original.user:
        is_booted = (record.ROOT / "run/systemd/system").is_dir()
        return run_program("systemctl", *arguments).strip() if is_booted else ""
    account = pwd.getpwnam(original.user)
    runtime = record.ROOT / f"run/user/{account.pw_uid}"
    if not (runtime / "systemd/private").exists():
        return ""
    env = {"XDG_RUNTIME_DIR": str(runtime)}
    return run_program(
        "systemctl", "--user", *arguments, user=account.pw_uid, group=account.pw_gid, env=env
    ).strip()
