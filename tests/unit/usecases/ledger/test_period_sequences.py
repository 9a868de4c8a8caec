"""Whatever a person does with an export, no second arrives twice unless a command warned.

The export is a callback that runs every *step* seconds. Each run sends its *period*, from the
previous slot to its own: with a step of 10, the slot 30 sends the seconds 20 to 29. Times are
seconds since the start of the virtual clock.

A `Story` plays random commands, and notes the slots for which Everbell warns of an overlap. The
periods of all other successful runs must not share a second. A failure prints the commands.
"""

import contextlib
import random
from collections import Counter

import pytest

from everbell.domain.errors import ConflictError
from everbell.domain.jobs.edits import reschedules
from everbell.domain.runs.keys import is_of_slot
from everbell.domain.runs.states import FINAL
from everbell.domain.times import US
from support.effort import EFFORT
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.period_export import Export, period_of
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

pytestmark = pytest.mark.first_case_is_basic

STEPS = (5, 10, 12, 20, 30, 60)
COMMANDS_PER_STORY = 14


def warns_of_overlap(warning):
    """Whether the warning of a retry or a backfill says that the receiver may get a time again."""
    return any(word in warning for word in ("twice", "repeats", "overlap", "may have been done"))


def step_of(schedule):
    """Return 20 for the cron schedule "0,20,40 * * * * *", and 60 for "0 * * * * *"."""
    seconds_of_a_minute = schedule.split()[0].split(",")
    return 60 // len(seconds_of_a_minute)


def slot_of(run):
    return (run.key.slot_us - BASE_US) // US


class Story:
    """Random commands. `warned_slots` has the slots whose periods may overlap others."""

    def __init__(self, export, chance):
        self.export = export
        self.small = export.small
        self.chance = chance
        self.warned_slots = set()
        self.log = []

    @property
    def now(self):
        return (self.small.clock.now_us() - BASE_US) // US

    async def play(self):
        # Retries and backfills are listed twice, so that they are drawn twice as often.
        commands = (self.hold_or_release, self.edit, self.undo, self.retry, self.retry)
        commands += (self.backfill, self.backfill, self.retry_failed, self.toggle_receiver)

        await self.hold_or_release()  # slots are only skipped while some are overdue
        for _ in range(COMMANDS_PER_STORY):
            await passes(self.chance.choice([1, 15, 40]))
            command = self.chance.choice(commands)
            self.log.append(f"{self.now}: {command.__name__}")
            with contextlib.suppress(ConflictError):  # a refused command sends nothing
                await command()

        # Let all held and failed work succeed.
        if self.export.active_hold:
            await self.export.release("each")
        self.export.respond(DONE)
        await self.retry_failed()

    async def hold_or_release(self):
        if self.export.active_hold:
            await self.export.release(self.chance.choice(["each", "each", "once", "skip"]))
        else:
            await self.export.hold()

    async def edit(self):
        await self._change_schedule(self.export.edit(self.chance.choice(STEPS)))

    async def undo(self):
        if self.export.job.version > 1:
            await self._change_schedule(self.export.undo())

    async def retry(self):
        """Retry a slot that didn't succeed, and prefer one that an edit has skipped."""
        rows = [row for row in await self._rows() if is_of_slot(row.key)]
        undone = [row for row in rows if row.state in FINAL and row.state != "succeeded"]
        skipped = [row for row in undone if row.is_rescheduled]
        if undone:
            candidates = self.chance.choice([undone, skipped or undone])
            row = self.chance.choice(candidates)
            self.log[-1] += f" {slot_of(row)}"
            await self._request_runs(self.export.retry(row))

    async def backfill(self):
        first = self.chance.randint(1, self.now)
        last = min(first + self.chance.choice([10, 30, 120]), self.now)
        self.log[-1] += f" {first} to {last}"
        await self._request_runs(self.export.backfill(first, last))

    async def retry_failed(self):
        await self.export.retry_failed()

    async def toggle_receiver(self):
        self.export.respond(self.chance.choice([DONE, FAILED]))

    async def _change_schedule(self, change):
        """Await an edit. It warns that the new schedule's first period may overlap the last one."""
        before = self.export.job.definition
        await change
        after = self.export.job.definition
        self.log[-1] += f" to {after.schedule[:12]}"

        if reschedules(before, after):
            step = step_of(after.schedule)
            first_new_slot = (self.now // step + 1) * step
            self.warned_slots.add(first_new_slot)

    async def _request_runs(self, command):
        """Await a retry or a backfill. Its warning applies to the runs that it has requested."""
        old_keys = {row.key for row in await self._rows()}
        warning = await command
        self.log[-1] += f" ({warning})"

        if warns_of_overlap(warning):
            new_rows = [row for row in await self._rows() if row.key not in old_keys]
            requested = [row for row in new_rows if row.key.trigger_id]  # not by the schedule
            self.warned_slots.update(map(slot_of, requested))

    async def _rows(self):
        return await self.small.rows(self.export.job)


async def delivered_periods(small, job):
    """Return (previous slot, slot) for each call of a run that has succeeded."""
    succeeded = {row.key for row in await small.rows(job) if row.state == "succeeded"}
    return sorted(period_of(call) for call in small.given if call.run.key in succeeded)


def repeated_seconds(periods):
    deliveries = Counter(second for start, end in periods for second in range(start, end))
    return [second for second, count in deliveries.items() if count > 1]


# The added seeds backfill held slots, or send a part of a later slot that is failed or held.
@pytest.mark.parametrize("seed", sorted({*range(20 * EFFORT), 48, 61, 73, 100}))
@on_small_cluster()
async def test_no_second_arrives_twice_without_a_warning(small, seed):
    chance = random.Random(seed)
    export = await Export(small).create(step=chance.choice(STEPS))
    story = Story(export, chance)

    await story.play()

    periods = await delivered_periods(small, export.job)
    unwarned = [(start, slot) for start, slot in periods if slot not in story.warned_slots]
    assert repeated_seconds(unwarned) == [], "\n".join([*story.log, str(unwarned)])
