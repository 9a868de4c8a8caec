"""Finds moved crontab lines and timers that are no longer as their move left them.

``everbell import machine --move`` replaces lines and timers with jobs, and switches these
*originals* off. If someone later uncomments a line, its command runs twice. If they delete the line
to stop the command, the job still runs it. ``everbell doctor --moved`` reports such changes:

- ``back``: cron or systemd runs the original again.
- ``gone``: the original was removed.
- ``blocked``: a timer was enabled again, but the move's drop-in file keeps it from starting.
- ``unclear``: a line can't be distinguished from an identical one.
- ``differs``: nothing was edited, but the installed cron reads a line differently than we did.

``everbell import machine --accept NAME`` stops the report of a change.
"""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from everbell.compat.crontab import Source, files, moved, parse_crontab
from everbell.compat.crontab.installed import installed_cron
from everbell.compat.crontab.meanings import different_lines
from everbell.core.importing import local_zone
from everbell.importing import originals, record
from everbell.importing.record import Change, MovedJob, Original

if TYPE_CHECKING:
    from everbell.shapes.responses import JobJson


Stored = Mapping[str, "JobJson | None"]
"""Jobs by their uuid. A deleted job is None, and a job that can't be read is missing."""


class Drift(NamedTuple):
    """What is wrong with the original of one job."""

    original: Original
    job: MovedJob
    change: Change
    why: str = ""  # for "differs", how cron reads the line

    def name(self, stored: Stored) -> str:
        """Return the latest known name of the job."""
        job = stored.get(self.job.uuid)
        return job["name"] if job else self.job.name

    def is_resolved(self, stored: Stored) -> bool:
        """Return whether a person has accepted the change, or has dealt with the job."""
        if self.change in self.job.accepted:
            return True

        # Disabling the job doesn't let a blocked timer start, so the work would run nowhere. And if
        # we couldn't read the job, we must assume that it still runs.
        if self.change == "blocked" or self.job.uuid not in stored:
            return False

        # A deleted or disabled job neither repeats its original's work nor outlives it.
        job = stored[self.job.uuid]
        if job is None or not job["enabled"]:
            return True

        # A misread line also counts as fixed once the job's schedule, command or user was edited.
        return self.change == "differs" and record.work_of(job) != self.job.work


def changes_of(original: Original) -> list[Drift]:
    """Return the jobs whose original isn't as the move left it. Raises UserError, OSError."""
    if original.timer:
        change = _of_timer(original)
        return [Drift(original, job, change) for job in original.jobs] if change else []
    return [
        Drift(original, job, location.state)
        for job, location in originals.locations_of(original).items()
        if location.state != "off"  # "off" = still commented out
    ]


def _of_timer(original: Original) -> Change | None:
    """Return what has happened to a moved timer; None = it is still switched off."""
    if originals.is_active(original):
        return "back"
    if not originals.has_unit(original):
        return "gone"
    if originals.jobs_on(original):  # a symlink enables it again
        return "blocked" if originals.is_blocked(original) else "back"
    return None


def misread_lines(original: Original) -> Iterator[Drift]:
    """Yield the jobs whose line means something else to the installed cron than to the import.

    A move leaves such lines in the crontab, and notes in ``original.cron`` whose rules it applied.
    Earlier releases did neither, so this checks the crontabs that they have moved.
    """
    if original.cron or not original.path:
        return
    cron = installed_cron()
    if cron in {"none", "unknown"}:
        return

    # Parse the crontab as it would be with the moved lines active again. The file isn't changed.
    located = originals.locations_of(original)
    indexes = {
        job: location.index for job, location in located.items() if location.index is not None
    }
    data = moved.switched_on(originals.content(original), indexes.values())
    text = data.decode(errors="replace")
    system = not files.is_spool(Path(original.path).parent)
    crontab = parse_crontab(text, Source(name=original.path, timezone=local_zone(), system=system))

    different = different_lines(cron, crontab, text)
    reasons = {job: different.get(index + 1) for job, index in indexes.items()}
    unread = "BusyBox never reads that file" if system and cron == "busybox" else ""
    for job in original.jobs:
        if why := unread or reasons.get(job):
            yield Drift(original, job, "differs", why)
