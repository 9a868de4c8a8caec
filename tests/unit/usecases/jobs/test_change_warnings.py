"""In virtual time: a change warns of a doubled or dropped run exactly if that then happens."""

import dataclasses

import pytest
from msgspec.structs import replace

from everbell.domain.job import US, Definition
from everbell.domain.jobs.schedule_notes import schedule_notes
from everbell.domain.times import parse_time
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.runs.skipping import SkipRequest, skip
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import WORK, on_small_cluster

EARLY_S, EDIT_S, LATE_S, END_S = 10, 20, 30, 40


class Day:
    """A daily job, which is edited between its early and its late time."""

    def __init__(self, small):
        self.small = small
        self.begin_s = small.clock.now_us() // US

    def schedule(self, after_s):
        at_s = self.begin_s + after_s
        return f"{at_s % 60} {at_s // 60 % 60} {at_s // 3600 % 24} * * *"

    async def create(self, after_s):
        self.job = await self.small.job("bill", schedule=self.schedule(after_s))

    async def move_to(self, after_s):
        """Return the warnings."""
        warnings = []
        services = dataclasses.replace(self.small.services, warn=warnings.append)
        draft = Draft(definition=replace(self.job.definition, schedule=self.schedule(after_s)))
        self.job = await jobs.change(services, LOCAL, self.job.id, lambda _: draft)
        return " ".join(warnings)

    async def skip_next(self):
        await skip(self.small.services, LOCAL, self.job, SkipRequest())

    async def run_count(self):
        await passes(END_S)
        return len(self.small.calls)


@pytest.mark.parametrize(
    ("times_s", "run_count"),
    [
        ((EARLY_S, LATE_S), 2),
        ((LATE_S, EARLY_S), 0),
        ((EARLY_S, LATE_S, EARLY_S), 1),
        ((LATE_S, EARLY_S, LATE_S), 1),
        ((EARLY_S, LATE_S, LATE_S + 1), 2),
        ((EARLY_S, EARLY_S + 1), 1),
        ((LATE_S, LATE_S + 1), 1),
        ((LATE_S, LATE_S), 1),
    ],
)
@on_small_cluster()
async def test_the_last_warning_says_what_then_happens(small, times_s, run_count):
    day = Day(small)
    await day.create(times_s[0])
    await passes(EDIT_S)

    for after_s in times_s[1:]:
        warning = await day.move_to(after_s)

    assert await day.run_count() == run_count
    assert ("everbell backfill bill" in warning) == (run_count == 0)
    assert (warning == "") == (run_count == 1)
    assert ("everbell job skip-next bill" in warning) == (run_count == 2)


@on_small_cluster()
async def test_the_advised_command_prevents_the_second_run(small):
    day = Day(small)
    await day.create(EARLY_S)
    await passes(EDIT_S)
    await day.move_to(LATE_S)

    await day.skip_next()

    assert await day.run_count() == 1


@on_small_cluster()
async def test_a_slot_that_did_not_run_is_not_called_doubled(small):
    day = Day(small)
    await day.create(EARLY_S)
    await day.skip_next()
    await passes(EDIT_S)

    assert await day.move_to(LATE_S) == ""

    assert await day.run_count() == 1


@pytest.mark.parametrize(
    "text", ["* 3 * * *", "0 8 1-7 * 1", "*/120 * * * *", "0 0 18 ? * 2-6", "0 9 31 * *"]
)
def test_a_trap_is_noted_only_while_it_is_new(text):
    nightly = Definition(name="j", action=WORK, schedule="30 2 * * *", timezone="Europe/Berlin")
    trap = replace(nightly, schedule=text)

    assert schedule_notes(None, trap) != []
    assert schedule_notes(nightly, trap) == schedule_notes(None, trap)
    assert schedule_notes(trap, replace(trap, jitter_s=5)) == []
    assert schedule_notes(trap, nightly) == []


@pytest.mark.parametrize(
    ("end", "note_count"),
    [("2027-03-31T00:00Z", 1), ("2027-03-31T12:00Z", 0), ("2027-04-01T00:00Z", 0)],
)
def test_an_end_without_a_time_is_noted_if_its_day_has_a_slot(end, note_count):
    job = Definition(name="j", action=WORK, schedule="0 18 L * *", end_us=parse_time(end, None))

    assert len(schedule_notes(None, job)) == note_count
