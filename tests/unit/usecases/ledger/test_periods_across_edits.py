"""Whole nodes on virtual time: which seconds a receiver gets when the schedule is edited.

An `Export` is a job that is due every `step` seconds. Each run sends the *period* from the previous
slot to its own, such as (60, 120). All times are seconds from the start. `take_periods` returns
what was sent since its last call, and `pieces(60, 120, step=30)` is [(60, 90), (90, 120)].

`respond` sets the outcome of all later runs. `backfill(first, last)` runs the slots in that range,
both ends included. It returns its warnings, as `retry` does. `retry_failed` retries all failed
work. `small.given.clear()` forgets what was sent so far.
"""

import random
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from everbell.domain.errors import ConflictError
from everbell.domain.jobs.policies import Needs
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.runs import runs
from support.effort import EFFORT
from support.virtual.engine_bench import passes
from support.virtual.period_export import STEPS, Export, pieces
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

pytestmark = pytest.mark.first_case_is_basic

FORMAT_OF_1_8 = 9


# --- edits during a hold --------------------------------------------------------------------------


async def edit_during_a_hold(small, chance, choice):
    """Hold an export, edit it at random, and catch up. Return it and its last slot before that."""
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
    return export, last_due


@pytest.mark.parametrize("choice", ["each", "once", "skip"])
@pytest.mark.parametrize("seed", range(6 * EFFORT))
@on_small_cluster()
async def test_each_second_up_to_the_last_slot_that_stays_due_arrives_once(small, seed, choice):
    export, last_due = await edit_during_a_hold(small, random.Random(seed), choice)

    periods = export.take_periods(until=last_due)
    seconds = [second for start, end in periods for second in range(start, end)]
    assert seconds == list(range(last_due))


@pytest.mark.parametrize("choice", ["each", "once", "skip"])
@pytest.mark.parametrize("seed", range(6 * EFFORT))
@on_small_cluster()
async def test_retries_after_a_further_edit_send_the_same_periods(small, seed, choice):
    chance = random.Random(seed)
    export, last_due = await edit_during_a_hold(small, chance, choice)
    sent_runs = [work.run for work in small.given]
    sent_periods = export.take_periods(last_due)

    await export.edit(chance.choice(STEPS))
    for run in sent_runs:
        await runs.retry(small.services, LOCAL, run.id, repeat=True)
    await passes(30)

    assert export.take_periods(last_due) == sent_periods


@on_small_cluster()
async def test_a_run_that_needs_a_skipped_slot_follows_the_slot_that_covers_it(small):
    export = await Export(small).create(step=10)
    await small.job("report", schedule="25 0 * * * *", needs=Needs(jobs=("export",)))
    hold = await holds.add(small.services, LOCAL, "job", export.job.id)
    await export.wait_until(65)

    # The report of second 25 needs an export that this edit skips. Slot 60 covers that time.
    await export.edit(step=60)
    await holds.release(small.services, LOCAL, hold.id, "each")
    await passes(40)

    started_jobs = [name for name, _ in small.begun]
    assert started_jobs == ["export", "report"]


# --- backfills and retries of a failed period, after an edit --------------------------------------


async def with_failed_minute(small, step, new_step):
    """Return an export that failed from 60 to 120, succeeded until 180, and was then edited."""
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

    # A backfill starts at most `most` runs. Repeating it sends the rest, and nothing twice.
    for _ in range(3):
        assert "leaves out" not in await export.backfill(60, 120, most=most)

    assert export.take_periods(until=180) == pieces(60, 120, new_step)


async def with_failed_pieces(small):
    """Let the run for (60, 120) fail, and two backfills in pieces of 10 s. Return that run too."""
    export = await with_failed_minute(small, step=60, new_step=10)
    whole_minute = small.given[1].run
    export.respond(FAILED)
    await export.backfill(60, 120)
    small.given.clear()
    await export.backfill(60, 120)
    return export, whole_minute


@on_small_cluster()
async def test_a_second_backfill_sends_the_same_pieces(small):
    export, _ = await with_failed_pieces(small)

    assert export.take_periods(until=180) == pieces(60, 120, step=10)


@on_small_cluster()
async def test_each_kind_of_retry_keeps_the_period_of_the_run_that_it_retries(small):
    export, whole_minute = await with_failed_pieces(small)
    await export.edit(step=30)
    small.given.clear()

    # A retry of all failed work sends the pieces, not the periods of the new schedule.
    await export.retry_failed()
    [last_piece] = [work.run for work in small.given if work.slot_us == whole_minute.key.slot_us]
    assert export.take_periods(until=180) == pieces(60, 120, step=10)

    # Two runs now have the slot 120. Retried by its id, each sends its own period.
    for run in (whole_minute, last_piece):
        await runs.retry(small.services, LOCAL, run.id, repeat=True)
        await passes(5)
    assert export.take_periods(until=180) == [(60, 120), (110, 120)]


@on_small_cluster()
async def test_a_backfill_of_only_planned_slots_keeps_their_periods(small):
    export = await with_failed_minute(small, step=60, new_step=10)
    small.given.clear()

    await export.backfill(120, 120)  # the old schedule has planned this slot too

    assert export.take_periods(until=180) == [(60, 120)]


@pytest.mark.parametrize(
    ("first", "last"),
    [
        pytest.param(50, 120, id="a piece of the minute before"),
        pytest.param(60, 130, id="a piece of the minute after"),
        pytest.param(60, 180, id="the whole minute after"),
    ],
)
@on_small_cluster()
async def test_pieces_of_a_successful_period_are_refused(small, first, last):
    export = await with_failed_minute(small, step=60, new_step=10)
    small.given.clear()

    with pytest.raises(ConflictError, match="which has succeeded"):
        await export.backfill(first, last)
    await export.retry_failed()  # as the hint advises

    assert export.take_periods(until=180) == [(60, 120)]


@on_small_cluster()
async def test_a_longer_period_is_refused_for_a_success_before_the_range(small):
    export = await Export(small).create(step=10)
    await export.wait_until(21)
    export.respond(FAILED)
    await export.wait_until(61)
    await export.edit(step=60)

    # Slot 60 would send (0, 60), but the slots 10 and 20 have succeeded.
    with pytest.raises(ConflictError, match="which has succeeded"):
        await export.backfill(30, 60)


@on_small_cluster()
async def test_a_backfill_of_only_the_last_pieces_is_refused(small):
    export = await with_failed_minute(small, step=60, new_step=10)
    small.given.clear()

    with pytest.raises(ConflictError, match="leaves out"):
        await export.backfill(100, 120)  # would send 90 to 120, but not 60 to 90

    assert export.take_periods(until=180) == []


@on_small_cluster()
async def test_the_last_piece_is_refused_while_an_earlier_one_is_missing(small):
    export = await with_failed_minute(small, step=60, new_step=10)
    await export.backfill(100, 110)

    with pytest.raises(ConflictError, match="leaves out"):
        await export.backfill(120, 120)


@pytest.mark.parametrize("first", [60, 120])
@on_small_cluster()
async def test_a_planned_slot_sends_only_its_piece_after_the_earlier_ones(small, first):
    export = await with_failed_minute(small, step=60, new_step=10)
    small.given.clear()
    await export.backfill(60, 110)

    await export.backfill(first, 120)  # only slot 120 is left, planned as (60, 120)

    assert export.take_periods(until=180) == pieces(60, 120, step=10)


@pytest.mark.parametrize(("first", "last"), [(70, 80), (100, 110)], ids=["after", "before"])
@on_small_cluster()
async def test_new_slots_beside_a_success_of_the_old_schedule_are_refused(small, first, last):
    export = await Export(small).create(step=60)
    await export.wait_until(181)
    await export.edit(step=10)

    with pytest.raises(ConflictError, match="succeeded"):
        await export.backfill(first, last)


# --- slots that an edit skipped -------------------------------------------------------------------
#
# An export of every ten seconds is held from its start, and then edited to once a minute. The edit
# skips the overdue slots 10, 20 and so on. Slot 60 *covers* them: its period is (0, 60).

BEFORE_SLOT_60 = 45  # an edit at this time skips 10 to 30, and 40 stays due and covers them
AFTER_SLOT_60 = 65  # an edit at this time skips 10 to 50, and 60 stays due


async def with_skipped_slots(small, edit_at):
    """Return the edited export, which is still held."""
    export = await Export(small).create(step=10)
    await export.hold()
    await export.wait_until(edit_at)
    await export.edit(step=60)
    return export


async def catch_up_slot_60(export, outcome):
    """Release the hold, so that the overdue slot 60 runs. Later runs have this outcome too."""
    export.respond(outcome)
    await export.release("each")


@on_small_cluster()
async def test_the_last_due_slot_covers_those_that_an_edit_skips(small):
    export = await with_skipped_slots(small, edit_at=BEFORE_SLOT_60)

    await export.release("each")
    await export.wait_until(70)

    assert export.take_periods(until=60) == [(0, 40), (40, 60)]


@on_small_cluster()
async def test_a_slot_that_a_caught_up_run_has_covered_is_refused(small):
    export = await with_skipped_slots(small, edit_at=AFTER_SLOT_60)
    await export.wait_until(70)
    await catch_up_slot_60(export, DONE)
    *skipped_slots, slot_60 = await small.rows(export.job)
    await export.edit(step=10)

    for skipped in skipped_slots:
        with pytest.raises(ConflictError, match=slot_60.id):
            await export.retry(skipped)
    with pytest.raises(ConflictError, match=slot_60.id):
        await export.backfill(10, 30)

    assert export.take_periods(until=60) == [(0, 60)]


@on_small_cluster()
async def test_a_skipped_slot_can_be_retried_if_a_node_of_1_8_ran_the_covering_slot(small):
    export = await with_skipped_slots(small, edit_at=AFTER_SLOT_60)
    await catch_up_slot_60(export, DONE)
    slot_10, *_ = await small.rows(export.job)

    # Pretend that release 1.8 ran slot 60. It doesn't cover skipped slots, so (0, 10) is missing.
    [node] = await small.store.list_nodes()
    small.store.list_nodes = AsyncMock(return_value=[replace(node, format=FORMAT_OF_1_8)])
    small.given.clear()

    await export.retry(slot_10)

    assert export.take_periods(until=60) == [(0, 10)]


@on_small_cluster()
async def test_a_backfill_of_a_failed_run_leaves_out_the_slots_that_it_covers(small):
    export = await with_skipped_slots(small, edit_at=AFTER_SLOT_60)
    await catch_up_slot_60(export, FAILED)
    export.respond(DONE)
    await export.edit(step=10)
    small.given.clear()

    # The range has the skipped slots 10 to 50, and the failed slot 60 that covers them.
    await export.backfill(10, 60)

    assert export.take_periods(until=60) == [(0, 60)]


@on_small_cluster()
async def test_a_skipped_slot_can_be_retried_if_the_covering_slot_sent_only_a_later_piece(small):
    export = await with_skipped_slots(small, edit_at=BEFORE_SLOT_60)
    await export.wait_until(70)
    await catch_up_slot_60(export, FAILED)
    slot_10, *_ = await small.rows(export.job)

    # Slot 60 succeeds in a backfill, but only as the piece (50, 60). So (0, 10) is still missing.
    export.respond(DONE)
    await export.edit(step=10)
    await export.backfill(50, 60)
    small.given.clear()

    await export.retry(slot_10)

    assert export.take_periods(until=60) == [(0, 10)]


@on_small_cluster()
async def test_retrying_failed_work_leaves_out_a_failed_slot_that_another_covers(small):
    export = await with_skipped_slots(small, edit_at=AFTER_SLOT_60)
    await catch_up_slot_60(export, FAILED)
    slot_10, *_ = await small.rows(export.job)

    # A manual retry of slot 10 warns of the overlap with slot 60, and fails too.
    warnings = await export.retry(slot_10)
    assert "twice" in warnings

    # Of the two failed runs, only (0, 60) is retried, even if the user asks a second time.
    export.respond(DONE)
    small.given.clear()
    await export.retry_failed()
    await export.retry_failed()

    assert export.take_periods(until=60) == [(0, 60)]


@on_small_cluster()
async def test_a_piece_is_retried_without_a_warning_once_the_failed_slot_is_done(small):
    export = await Export(small).create(60)
    export.respond(FAILED)
    await export.wait_until(61)
    await export.edit(20)
    small.script["export", "check"] = [(0, FAILED), (0, DONE), (0, DONE), (0, DONE)]
    small.given.clear()
    await export.backfill(1, 60)
    rows = await small.rows(export.job)
    [piece] = [row for row in rows if row.state == "failed" and row.trigger == "backfill"]

    assert await export.retry(piece) == ""
