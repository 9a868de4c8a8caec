"""Whole nodes on virtual time: which seconds a receiver gets when the schedule is edited."""

import dataclasses
import random
from urllib.parse import parse_qs, urlsplit

import pytest
from msgspec.structs import replace

from everbell.domain.errors import ConflictError
from everbell.domain.job import US, Definition, HttpAction, Misfire, Needs
from everbell.shapes.job import Draft
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.backfill import BackfillRequest, backfill
from everbell.usecases.runs import runs
from support.effort import EFFORT
from support.engine_bench import BASE_US, passes
from support.small_cluster import DONE, FAILED, on_small_cluster

URL = "https://shop.example/export?from=${run.previous_slot:unix}&to=${run.slot:unix}"
STEPS = (2, 5, 12, 20, 30, 60)


class Export:
    """A job with periods. Times are seconds from the cluster's start, which is a whole minute."""

    def __init__(self, small):
        self.small = small

    async def create(self, step):
        await self.wait_until(0.5)
        draft = self._draft(step)
        [self.job] = await jobs.create(self.small.services, LOCAL, [draft])
        return self

    async def edit(self, step):
        draft = self._draft(step)
        self.job = await jobs.change(self.small.services, LOCAL, self.job.id, lambda _: draft)

    def _draft(self, step):
        seconds = ",".join(map(str, range(0, 60, step)))
        definition = Definition(name="export", action=HttpAction(url=URL, template=True))
        policies = {"misfire": Misfire(policy="all"), "overlap": "queue"}
        return Draft(definition=replace(definition, schedule=f"{seconds} * * * * *", **policies))

    def respond(self, outcome):
        self.small.script["export", "check"] = [(0, outcome)]

    async def wait_until(self, second):
        await passes(second - (self.small.clock.now_us() - BASE_US) / US)

    async def backfill(self, first, last, **options):
        request = BackfillRequest(
            from_us=BASE_US + first * US, to_us=BASE_US + last * US, **options
        )
        job = await self.small.store.get_job(self.job.id)
        warnings = []
        services = dataclasses.replace(self.small.services, warn=warnings.append)
        await backfill(services, LOCAL, job, request)
        await passes(10)
        return " ".join(warnings)

    async def retry_failed(self):
        await self.small.retry_failed()
        await passes(30)

    def take_periods(self, until):
        """Return the periods up to a time that were sent since the last call."""
        queries = [parse_qs(urlsplit(work.action.url).query) for work in self.small.given]
        self.small.given.clear()
        base = BASE_US // US
        periods = [(int(query["from"][0]) - base, int(query["to"][0]) - base) for query in queries]
        return sorted(period for period in periods if period[1] <= until)


def pieces(first, last, step):
    return [(start, start + step) for start in range(first, last, step)]


@pytest.mark.parametrize("choice", ["each", "once", "skip"])
@pytest.mark.parametrize("seed", range(6 * EFFORT))
@on_small_cluster()
async def test_each_second_up_to_the_last_slot_that_stays_due_arrives_once(small, seed, choice):
    chance = random.Random(seed)
    first_step, *later_steps = chance.sample(STEPS, chance.choice([2, 2, 3]))
    export = await Export(small).create(first_step)
    await export.wait_until(chance.randrange(1, 50) + 0.25)
    hold = await holds.add(small.services, LOCAL, "job", export.job.id)
    last_due = 60 * chance.choice([1, 2, 5])  # all schedules have the whole minutes
    await export.wait_until(last_due + chance.randrange(50) + 0.25)

    for step in later_steps:
        await export.edit(step)
    await holds.release(small.services, LOCAL, hold.id, choice)
    await passes(30)
    await export.retry_failed()

    sent_runs = [work.run for work in small.given]
    periods = export.take_periods(last_due)
    assert [second for period in periods for second in range(*period)] == list(range(last_due))

    await export.edit(chance.choice(STEPS))
    for run in sent_runs:
        await runs.retry(small.services, LOCAL, run.id)
    await passes(30)

    assert export.take_periods(last_due) == periods


@on_small_cluster()
async def test_a_run_that_needs_a_skipped_slot_follows_the_slot_that_covers_it(small):
    export = await Export(small).create(10)
    await small.job("report", schedule="25 0 * * * *", needs=Needs(jobs=("export",)))
    hold = await holds.add(small.services, LOCAL, "job", export.job.id)
    await export.wait_until(65)

    await export.edit(60)
    await holds.release(small.services, LOCAL, hold.id, "each")
    await passes(40)

    assert [name for name, _ in small.begun] == ["export", "report"]


async def with_failed_minute(small, step, new_step):
    """Return an export whose second minute has failed, and that was edited in its fourth."""
    export = await Export(small).create(step)
    await export.wait_until(61)
    export.respond(FAILED)
    await export.wait_until(121)
    export.respond(DONE)
    await export.wait_until(181)
    await export.edit(new_step)
    return export


@pytest.mark.parametrize(("step", "new_step"), [(60, 10), (10, 60), (30, 20)])
@pytest.mark.parametrize("most", [5, 100])
@on_small_cluster()
async def test_a_backfill_sends_a_failed_period_in_the_new_pieces(small, step, new_step, most):
    export = await with_failed_minute(small, step, new_step)
    small.given.clear()

    for _ in range(3):
        assert "leaves out" not in await export.backfill(60, 120, most=most)

    assert export.take_periods(180) == pieces(60, 120, new_step)


@on_small_cluster()
async def test_each_kind_of_retry_keeps_the_period_of_the_run_that_it_retries(small):
    export = await with_failed_minute(small, 60, 10)
    whole = small.given[1].run
    export.respond(FAILED)
    await export.backfill(60, 120)
    small.given.clear()

    await export.backfill(60, 120)
    assert export.take_periods(180) == pieces(60, 120, 10)

    await export.edit(30)
    await export.retry_failed()
    [last_piece] = [work.run for work in small.given if work.slot_us == whole.key.slot_us]
    assert export.take_periods(180) == pieces(60, 120, 10)

    for run in (whole, last_piece):
        await runs.retry(small.services, LOCAL, run.id)
    await passes(5)
    assert export.take_periods(180) == [(60, 120), (110, 120)]


@on_small_cluster()
async def test_a_backfill_of_only_planned_slots_keeps_their_periods(small):
    export = await with_failed_minute(small, 60, 10)
    small.given.clear()

    await export.backfill(120, 120)

    assert export.take_periods(180) == [(60, 120)]


@pytest.mark.parametrize(("first", "last"), [(50, 120), (60, 130), (60, 180)])
@on_small_cluster()
async def test_pieces_of_a_successful_period_are_refused(small, first, last):
    export = await with_failed_minute(small, 60, 10)
    small.given.clear()

    with pytest.raises(ConflictError, match="which has succeeded"):
        await export.backfill(first, last)
    await export.retry_failed()  # as the hint advises

    assert export.take_periods(180) == [(60, 120)]


@on_small_cluster()
async def test_a_longer_period_is_refused_for_a_success_before_the_range(small):
    export = await Export(small).create(10)
    await export.wait_until(21)
    export.respond(FAILED)
    await export.wait_until(61)
    await export.edit(60)

    with pytest.raises(ConflictError, match="which has succeeded"):
        await export.backfill(30, 60)


@on_small_cluster()
async def test_a_backfill_of_the_last_pieces_names_the_time_that_it_leaves_out(small):
    export = await with_failed_minute(small, 60, 10)

    assert "leaves out" in await export.backfill(100, 120)


@on_small_cluster()
async def test_a_planned_period_that_repeats_earlier_pieces_is_named(small):
    export = await with_failed_minute(small, 60, 10)
    await export.backfill(60, 110)

    assert "repeats what an earlier backfill has sent" in await export.backfill(60, 120)
