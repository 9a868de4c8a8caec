"""Finds the slots of a job at any time, by the schedules of all its versions."""

from collections.abc import Sequence

from msgspec.structs import replace

from everbell.domain.job import Job, JobVersion
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.edited_job import readable_schedule
from everbell.domain.run import Run
from everbell.domain.schedule import Schedule
from everbell.domain.times import US

SLACK_US = 1 * US
"""A time in whole seconds means the slot within that second."""


class SlotHistory:
    """A job with its versions, oldest first. Searching a schedule may take long."""

    def __init__(self, job: Job, versions: Sequence[JobVersion]) -> None:
        self._job = job
        self._versions = versions

    def version_at(self, at_us: int) -> JobVersion | None:
        """Return the version in force at an instant; None = the job did not exist."""
        for version in reversed(self._versions):
            # A change at an instant counts from the next slot on.
            if version.since_us < at_us:
                return version
        return None

    def around(self, at_us: int) -> tuple[int | None, int | None, int | None]:
        """Return the slot at an instant, if there is one, the last before and the first after."""
        # Times are shown in whole seconds, so `14s ago` also means a slot earlier in that second.
        second_start_us = at_us - at_us % US
        for slot_us in (self._slot_after(at_us - 1), self._slot_after(second_start_us - 1)):
            if slot_us is not None and slot_us < at_us + SLACK_US:
                return slot_us, self.slot_before(slot_us), self._slot_after(slot_us)
        return None, self.slot_before(at_us), self._slot_after(at_us)

    def slot_before(self, before_us: int) -> int | None:
        """Return the last slot before an instant, by the version that was in force."""
        for version in reversed(self._versions):
            if version.since_us >= before_us:
                continue
            schedule = self.schedule(version)
            slot_us = schedule.previous_us(before_us) if schedule is not None else None
            if slot_us is not None and slot_us > version.since_us:
                return slot_us
            before_us = min(before_us, version.since_us + 1)
        return None

    def _slot_after(self, after_us: int) -> int | None:
        for index, version in enumerate(self._versions):
            is_last = index + 1 == len(self._versions)
            until = None if is_last else self._versions[index + 1].since_us
            if until is not None and until <= after_us:
                continue
            schedule = self.schedule(version)
            begin = max(after_us, version.since_us)
            slot_us = schedule.next_us(begin) if schedule is not None else None
            if slot_us is not None and (until is None or slot_us <= until):
                return slot_us
        return None

    def schedule(self, version: JobVersion) -> Schedule | None:
        """Return the schedule of a version; None = it has none, is disabled or unreadable."""
        if not version.enabled:
            return None
        return readable_schedule(replace(self._job, definition=version.definition))

    def definition_of(self, run: Run) -> Definition:
        """Return the definition of a run's version, or the present one if that is gone."""
        for version in self._versions:
            if version.version == run.version:
                return version.definition
        return self._job.definition

    def versions_since(self, at_us: int) -> set[int]:
        """Return the numbers of the versions that began at an instant or later."""
        return {version.version for version in self._versions if version.since_us >= at_us}
