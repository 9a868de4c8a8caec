"""Switches crontab lines and timers off and on. Each step can be repeated after a crash.

An ``Original`` is a crontab or timer that ``everbell import machine --move`` replaces with jobs. It
is a crontab if it has a ``path``, and otherwise a timer. A moved line is "off" while it is
commented out, and "back" if cron runs it again.
"""

import contextlib
import os
import pwd
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path

from everbell import presence
from everbell.compat.both_days import NotImported
from everbell.compat.crontab import moved
from everbell.compat.crontab.occurrences import LineLocation
from everbell.compat.systemd.accounts import account_of, acting_as
from everbell.compat.systemd.units import MOVED_DROP_IN, Directories
from everbell.config.durable_files import create_directory, sync_directory, write_public, writing
from everbell.importing import delayed_slots, locations, record
from everbell.importing.record import MovedJob, Original
from everbell.importing.source_files import CRONTAB, read_unit
from everbell.importing.systemctl import systemctl

_NEVER = """\
# Everbell runs this timer's work. This condition is never true, so no other unit starts the timer.
# `everbell service uninstall` removes this file.
[Unit]
ConditionPathExists=!/
"""


def switch_off(original: Original) -> int | None:
    """Switch a timer off, or a crontab's lines if it hasn't changed since the import.

    Returns the time up to which a timer owes no slot; None = it is unknown, or this is a crontab.
    """
    if original.path:
        data = content(original)
        if record.digest(data) == original.digest:
            indexes = locations.indexes_at_move(original, data)
            _replace(Path(original.path), moved.switched_off(data, indexes))
        return None
    if _is_orphan(original):
        return None
    with _as_owner(original):
        write_public(_drop_in(original), _NEVER)
        for link in original.links:
            with contextlib.suppress(FileNotFoundError):
                Path(link).unlink()
                sync_directory(Path(link).parent)
    # The service that the timer has started continues.
    settled_us = None
    if _systemctl(original, "show", "--value", "-pActiveState", original.timer) != "inactive":
        _systemctl(original, "stop", original.timer)
        settled_us = delayed_slots.timer_settled_us(original)
    _systemctl(original, "daemon-reload")
    return settled_us


def _units_folder(original: Original) -> Path:
    if not original.user:
        return record.ROOT / "etc/systemd/system"
    return record.ROOT / pwd.getpwnam(original.user).pw_dir.lstrip("/") / ".config/systemd/user"


def _drop_in(original: Original) -> Path:
    return _units_folder(original) / f"{original.timer}.d" / MOVED_DROP_IN


def unblock(original: Original) -> None:
    """Allow a timer to start again, without enabling it."""
    if not is_blocked(original):
        return
    with _as_owner(original):
        _drop_in(original).unlink()
        sync_directory(_drop_in(original).parent)
        with contextlib.suppress(OSError):  # it has other files
            _drop_in(original).parent.rmdir()
            sync_directory(_units_folder(original))
    _systemctl(original, "daemon-reload")


def is_blocked(original: Original) -> bool:
    """Return whether a move keeps a timer from starting."""
    return (
        bool(original.timer) and not _is_orphan(original) and presence.is_file(_drop_in(original))
    )


def is_active(original: Original) -> bool:
    """Return whether a timer waits for its next slot, even if it isn't enabled."""
    if _is_orphan(original):
        return False
    return _systemctl(original, "show", "--value", "-pActiveState", original.timer) == "active"


def has_unit(original: Original) -> bool:
    """Return whether a timer's file and user exist, and the timer isn't masked."""
    if _is_orphan(original):
        return False
    try:
        file = Directories(_units_folder(original), read_unit).file(original.timer)
    except NotImported:
        return False
    return file is not None and presence.is_file(file)


def jobs_off(original: Original) -> list[MovedJob]:
    """Return the jobs whose line or timer is switched off, and can be switched on again."""
    if not original.path:
        return [] if jobs_on(original) or _is_orphan(original) else list(original.jobs)
    return [job for job, location in locations_of(original).items() if location.state == "off"]


def jobs_on(original: Original) -> list[MovedJob]:
    """Return the jobs that cron or systemd runs."""
    if not original.path:
        return list(original.jobs) if any(map(os.path.lexists, original.links)) else []
    return [job for job, location in locations_of(original).items() if location.state == "back"]


def jobs_unclear(original: Original) -> list[MovedJob]:
    """Return the jobs whose line can't be distinguished from an identical one."""
    if not original.path:
        return []
    return [job for job, location in locations_of(original).items() if location.state == "unclear"]


def jobs_maybe_on(original: Original) -> list[MovedJob]:
    """Return the jobs with an unclear line whose text no longer appears as a moved comment.

    Each of these lines is either active again or removed, but we can't tell which.
    """
    unclear = jobs_unclear(original)
    if not unclear:
        return []
    lines = set(moved.lines_of(content(original)))
    return [job for job in unclear if moved.MARK + job.line not in lines]


def jobs_replaced(original: Original) -> list[MovedJob]:
    """Return the jobs for which cron runs a similar line, but not their own."""
    if not original.path:
        return []
    lines = moved.lines_of(content(original))
    return [
        job
        for job, location in locations_of(original).items()
        if location.state == "back"
        and location.index is not None
        and lines[location.index] != job.line
    ]


def locations_of(original: Original) -> dict[MovedJob, LineLocation]:
    """Return where the line of each job of a recorded crontab is now."""
    located = locations.locate(original.path, content(original))
    return {job: located[job] for job in original.jobs}


def is_running(original: Original) -> bool:
    """Return whether the service of a timer is still running."""
    if not original.service or _is_orphan(original):
        return False
    sub_state = _systemctl(original, "show", "--value", "-pSubState", original.service)
    return sub_state not in {"", "dead", "exited", "failed"}


def switch_on(original: Original, jobs: Sequence[MovedJob], warn: Callable[[str], None]) -> None:
    """Let cron run the lines of these jobs again, or systemd the timer."""
    if original.path:
        data = content(original)
        wanted = set(jobs)
        indexes = {
            location.index
            for job, location in locations.locate(original.path, data).items()
            if job in wanted and location.index is not None
        }
        restored = moved.switched_on(data, indexes)
        if restored != data:
            _replace(Path(original.path), restored)
        return
    unblock(original)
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
            create_directory(Path(link).parent)
            with contextlib.suppress(FileExistsError):
                Path(link).symlink_to(target)
            sync_directory(Path(link).parent)
    _systemctl(original, "daemon-reload")
    if _systemctl(original, "show", "--value", "-pLoadState", original.timer) in {"", "loaded"}:
        _systemctl(original, "start", original.timer)
    else:
        warn(f"systemd can't load {original.name} any more, so it doesn't run")


def _is_orphan(original: Original) -> bool:
    return bool(original.user) and account_of(original.user) is None


def content(original: Original) -> bytes:
    """Return a crontab as it is now; nothing if it is gone."""
    path = Path(original.path)
    return CRONTAB.read_bytes(path) if presence.is_file(path) else b""


def _replace(link: Path, data: bytes) -> None:
    """Replace a crontab at once, and keep its owner, mode and security label."""
    path = link.resolve()
    status = path.stat()
    with writing(path, data) as file:
        opened = f"/dev/fd/{file.fileno()}"  # others may be able to replace the name
        os.fchown(file.fileno(), status.st_uid, status.st_gid)
        shutil.copystat(path, opened)
        os.utime(file.fileno())
    os.utime(link.parent)  # cron looks at the directory first


def _as_owner(original: Original) -> contextlib.AbstractContextManager[None]:
    """Use a user's files with that user's rights: their links can lead anywhere."""
    return acting_as(pwd.getpwnam(original.user)) if original.user else contextlib.nullcontext()


def _systemctl(original: Original, verb: str, *words: str) -> str:
    """Ask the systemd that has a timer; "" if it isn't running, as for a user who is logged out."""
    return systemctl(original.user, verb, *words)
