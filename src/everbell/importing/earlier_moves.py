"""Connects the crontab lines and timers of a new import with the jobs of earlier moves.

A *move* (``everbell import machine --move``) replaces lines and timers with jobs, and switches
these *originals* off. Suppose that the user then renames a job and edits its schedule, and Ansible
puts the old line back. The next move must switch the line off again, keep the edits, and create no
second job. It finds the job by its uuid, in the *record* that moves keep on this machine.

For each job, the record also has two digests of what the original said: ``work`` (schedule, command
and user) and ``context`` (time zone, variables and directory). They show which side has changed.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any

from everbell.compat.crontab.occurrences import LineLocation, State
from everbell.domain.cluster.node import LIVING
from everbell.domain.jobs.tags import tag_facts
from everbell.domain.messages import Do, Message, Text
from everbell.importing import locations, record
from everbell.importing.record import MovedJob, context_of, work_of
from everbell.importing.sources import Table

if TYPE_CHECKING:
    from everbell.shapes.responses import JobJson, NodeJson


def under_new_host(
    jobs: Mapping[str, JobJson], host: str, nodes: Iterable[NodeJson]
) -> dict[str, JobJson]:
    """Return the jobs that this machine moved under an earlier host name, with updated owners.

    A job's ``owner`` names its source and host, as in ``systemd:web1``. If a node with the old host
    name is alive, this machine is a clone of that one, and the jobs aren't its own.
    """
    uuids = {job.uuid for original in record.load() for job in original.jobs}
    taken = {host, *(node["host"] for node in nodes if node["state"] in LIVING)}
    renamed = {}
    for name, job in jobs.items():
        kind, *host_and_path = job["owner"].split(":", 2)
        is_moved = job["uuid"] in uuids and kind in {"crontab", "systemd"}
        if is_moved and host_and_path and host_and_path[0] not in taken:
            renamed[name] = job | {"owner": ":".join([kind, host, *host_and_path[1:]])}
    return renamed


class Earlier:
    """The moved jobs among the stored ``jobs``, which are given by name."""

    def __init__(
        self,
        jobs: Mapping[str, JobJson],
        warn: Callable[[Text, Text], None],
        note: Callable[[str], None],
    ) -> None:
        """``warn`` receives each warning with its hint, and ``note`` each note."""
        self._warn = warn
        self._note = note
        # A job with `copy_of` is one machine's copy of a job that runs on each machine.
        self._named = {name: job for name, job in jobs.items() if "copy_of" not in job}
        self._stored = {job["uuid"]: job for job in self._named.values()}  # by uuid
        self._done = [original for original in record.load() if original.is_done]
        self._moved = {job.uuid: job for original in self._done for job in original.jobs}

    def of(self, original: str) -> list[MovedJob]:
        """Return the recorded jobs of a crontab or timer, those of the latest move first.

        A timer can have several jobs, which callers match by position. So a deleted job stays in
        the list, unless all jobs of its move are deleted.
        """
        jobs_by_move = [move.jobs for move in self._done if move.name == original]
        return [job for jobs in reversed(jobs_by_move) if any(map(self.name, jobs)) for job in jobs]

    def name(self, job: MovedJob) -> str:
        """Return the name that a job has now; "" if it is gone."""
        stored = self._stored.get(job.uuid)
        return stored["name"] if stored else ""

    def taken_over(self, jobs: Iterable[MovedJob], owner: str) -> str:
        """Return why an original can't be moved again, if one of its jobs has another owner.

        That happens when a jobs file, for example, takes the job over. "" = there is no such job.
        """
        for moved_job in jobs:
            if not self.name(moved_job):
                continue
            job = self._stored[moved_job.uuid]
            if job["owner"] != owner:
                return f"also runs as `{job['name']}` of another owner; switch one of them off"
        return ""

    def _locations(self, table: Table) -> dict[MovedJob, LineLocation]:
        """Return the locations of the crontab's moved jobs that still exist."""
        located = locations.locate(str(table.path), table.data)
        return {job: located[job] for job in self.of(str(table.path)) if self.name(job)}

    def returned(self, table: Table) -> dict[int, MovedJob]:
        """Return the job of each moved line that cron runs again, by the line's number (from 1)."""
        return {
            location.index + 1: job
            for job, location in self._locations(table).items()
            if location.state == "back" and location.index is not None
        }

    def in_state(self, table: Table, state: State) -> list[MovedJob]:
        """Return the jobs whose line has this state, such as "off" (still commented out)."""
        return [job for job, location in self._locations(table).items() if location.state == state]

    def disputed(self, table: Table) -> set[int]:
        """Return the numbers of the edited lines whose job we can't determine.

        Such a line resembles identical lines that were moved to different jobs.
        """
        return {
            index + 1 for location in self._locations(table).values() for index in location.disputed
        }

    def names_of(self, table: Table) -> list[str]:
        """Return the name of the moved job of each line to import; "" if it has none.

        Also warns about jobs whose line was removed, because a new line may be meant to replace it.
        """
        back = self.returned(table)
        self.warn_about(self.in_state(table, "gone"), "has no line")
        return [
            self.name(back[entry.line]) if entry.line in back else ""
            for entry in table.crontab.entries
        ]

    def warn_about(self, jobs: Iterable[MovedJob], lack: str) -> None:
        """Warn about the enabled ones among these jobs, whose original is gone.

        ``lack`` is part of the message, such as "has no line". A job isn't reported if the user has
        accepted the removal with ``everbell import machine --accept NAME``.
        """
        for job in jobs:
            stored = self._stored.get(job.uuid)
            if stored and stored["enabled"] and "gone" not in job.accepted:
                self._warn(f"`{self.name(job)}` {lack} any more, but still runs", "")

    def moving(self, body: dict[str, Any], line: str = "") -> MovedJob:
        """Return the record's entry for a job to move. ``line`` is "" for a timer.

        ``body`` is the job as its original defines it today. If the job was moved before, this
        changes ``body`` in place, to keep what the user has chosen since.
        """
        name = body["name"]
        stored = self._named.get(body.get("renamed_from", name))
        if stored is None:
            return MovedJob(name=name, line=line)
        before = self._moved.get(stored["uuid"])

        # A job that wasn't moved before is moved normally, and ends up enabled. So is a disabled
        # job without the move's tag: Everbell disabled it, not the user, because the original ran.
        if before is None or not (stored["enabled"] or tag_facts(stored["tags"]).is_moved):
            if not stored["enabled"]:
                self._note(f"`{name}` is disabled, but its original runs; a move enables it")
            return MovedJob(name=name, line=line)

        # Otherwise, the job stays enabled or disabled as the user left it (`keeps_state`).
        body["enabled"] = stored["enabled"]
        if not stored["enabled"]:
            hint = "enable the job, or keep its original running with --exclude"
            self._warn(f"`{name}` stays disabled, so after a move it runs nowhere", hint)

        # If the original has changed, or the job has no edits, the original defines the job. A line
        # counts as unchanged even if the variables above it have changed.
        has_new_context = before.context not in {"", context_of(body)}
        if line:
            is_same = before.line == line
        else:
            is_same = before.work == work_of(body) and not has_new_context
        if not is_same or not _is_edited(stored, before, body):
            return MovedJob(name=name, line=line, keeps_state=True)

        # The original is unchanged and the job was edited, so keep the edits. The record keeps the
        # old digests, so that the next move recognizes the edits too.
        if has_new_context and context_of(stored) != context_of(body):
            self._warn(
                f"`{name}` doesn't get the changed variables or time zone of its crontab, because"
                " it keeps its edits",
                Message(t"set them with `{Do('job edit')}`"),
            )
        else:
            self._note(f"`{name}` keeps its edits, because its original is as it was")
        body |= {key: stored[key] for key in ("schedule", "timezone", "action")}
        if body["action"].get("keep_background"):
            body.pop("leftovers", None)  # a job can't have both
        return MovedJob(
            name=name, line=line, work=before.work, context=before.context, keeps_state=True
        )


def _is_edited(stored: JobJson, before: MovedJob, body: Mapping[str, Any]) -> bool:
    """Return whether a person has edited a moved job. ``body`` is what its original says today."""
    if before.work != work_of(stored):
        return True
    # The job's variables, directory or time zone may differ from the record because an import
    # without --move has updated them. That isn't an edit, and they then equal those of `body`.
    return bool(before.context) and context_of(stored) not in {before.context, context_of(body)}
