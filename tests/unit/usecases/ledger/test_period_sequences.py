"""Whatever a person does with an export, no second arrives twice unless a command warned."""

import contextlib
import random

import pytest

from everbell.domain.errors import ConflictError
from everbell.domain.job import US
from everbell.domain.jobs.edits import reschedules
from everbell.domain.run import FINAL
from everbell.domain.runs.keys import is_of_slot
from support.effort import EFFORT
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.period_export import Export, period_of
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

STEPS = (5, 10, 12, 20, 30, 60)
COMMANDS = 14
OVERLAP_WORDS = ("twice", "repeats", "overlap", "may have been done")
"""A warning with one of these says that the receiver may get a time again."""


class Story:
    """Random commands. ``excused`` has the slots whose runs a command has warned about."""

    def __init__(self, export, chance):
        self.export = export
        self.small = export.small
        self.chance = chance
        self.excused = set()
        self.log = []

    @property
    def second(self):
        return (self.small.clock.now_us() - BASE_US) // US

    async def play(self):
        commands = (self.hold_or_release, self.edit, self.undo, self.retry, self.retry)
        commands += (self.backfill, self.backfill, self.retry_failed, self.toggle_receiver)
        await self.hold_or_release()  # slots are only skipped while some are overdue
        for _ in range(COMMANDS):
            await passes(self.chance.choice([1, 15, 40]))
            command = self.chance.choice(commands)
            self.log.append(f"{self.second}: {command.__name__}")
            with contextlib.suppress(ConflictError):
                await command()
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
        await self._reschedule(self.export.edit(self.chance.choice(STEPS)))

    async def undo(self):
        if self.export.job.version > 1:
            await self._reschedule(self.export.undo())

    async def _reschedule(self, change):
        """Each edit warns that the first period of the new schedule may overlap the last one."""
        before = self.export.job.definition
        await change
        job = self.export.job
        self.log[-1] += f" to {job.definition.schedule[:12]}"
        if reschedules(before, job.definition):
            step = int([*job.definition.schedule.split()[0].split(","), 60][1])
            self.excused.add((self.second // step + 1) * step)

    async def retry(self):
        rows = [row for row in await self.small.rows(self.export.job) if is_of_slot(row.key)]
        undone = [row for row in rows if row.state in FINAL and row.state != "succeeded"]
        skipped = [row for row in undone if row.is_rescheduled]
        if undone:
            row = self.chance.choice(self.chance.choice([undone, skipped or undone]))
            self.log[-1] += f" {_second(row)}"
            await self._request(self.export.retry(row))

    async def backfill(self):
        first = self.chance.randint(1, self.second)
        last = min(first + self.chance.choice([10, 30, 120]), self.second)
        self.log[-1] += f" {first} to {last}"
        await self._request(self.export.backfill(first, last))

    async def _request(self, command):
        known = {row.key for row in await self.small.rows(self.export.job)}
        warning = await command
        self.log[-1] += f" ({warning})"
        if any(word in warning for word in OVERLAP_WORDS):
            rows = await self.small.rows(self.export.job)
            requested = [row for row in rows if row.key not in known and row.key.trigger_id]
            self.excused.update(map(_second, requested))

    async def retry_failed(self):
        await self.export.retry_failed()

    async def toggle_receiver(self):
        self.export.respond(self.chance.choice([DONE, FAILED]))


def _second(run):
    return (run.key.slot_us - BASE_US) // US


@pytest.mark.parametrize("seed", range(20 * EFFORT))
@on_small_cluster()
async def test_no_second_arrives_twice_without_a_warning(small, seed):
    chance = random.Random(seed)
    story = Story(await Export(small).create(chance.choice(STEPS)), chance)

    await story.play()

    succeeded = {row.key for row in await small.rows(story.export.job) if row.state == "succeeded"}
    periods = sorted(period_of(work) for work in small.given if work.run.key in succeeded)
    unannounced = [(first, last) for first, last in periods if last not in story.excused]
    seconds = [second for period in unannounced for second in range(*period)]
    assert len(seconds) == len(set(seconds)), "\n".join([*story.log, str(unannounced)])
