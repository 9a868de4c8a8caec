"""The checkers are believed only because they catch histories that were tampered with."""

import random

import pytest
from msgspec.structs import replace

from everbell.domain.holds import Hold
from everbell.domain.run import RunKey
from everbell.domain.times import US
from support.sim.history import End, Fault, History, Op, Released, Start
from support.sim.scenario import Options
from support.sim.tampering import alter, clean_history, editable_copy, events_of, violations

OPTIONS = Options(
    seed=11, nodes=2, jobs=8, minutes=2, start=4, workers=100, faults=("ops", "crash")
)


@pytest.fixture(scope="module")
def simulated() -> History:
    return clean_history(OPTIONS)


@pytest.fixture
def history(simulated) -> History:
    return editable_copy(simulated)


def remove_faults(history: History) -> None:
    """Remove the faults, which would excuse some violations."""
    for fault in events_of(history, Fault):
        if fault.kind != "boot":
            history.events.remove(fault)


def starts(history: History) -> list[Start]:
    return events_of(history, Start)


def start_of(history: History, key: RunKey, attempt: int) -> Start:
    return next(start for start in starts(history) if start.key == key and start.attempt == attempt)


def planned_rows(history: History):
    return [row for row in history.rows if not row.key.trigger_id and row.count == 1]


def test_an_untouched_history_is_clean(history):
    assert violations(history) == set()


def test_a_dropped_row_is_caught(history):
    history.rows.remove(random.Random(1).choice(planned_rows(history)))

    assert "unaccounted" in violations(history)


def test_a_doubled_row_is_caught(history):
    history.rows.append(history.rows[0])

    assert "double row" in violations(history)


def test_a_row_of_no_slot_is_caught(history):
    row = planned_rows(history)[0]
    strange = replace(row, key=RunKey(row.key.slot_us + 333_333, row.key.job_id))

    history.rows.append(strange)

    assert "phantom" in violations(history)


def test_a_range_that_counts_wrong_is_caught(history):
    row = planned_rows(history)[0]

    alter(history.rows, row, count=5)

    assert "wrong count" in violations(history)


def test_a_run_that_never_ended_is_caught(history):
    row = planned_rows(history)[0]

    alter(history.rows, row, state="running")

    assert "not final" in violations(history)


def test_a_doubled_start_is_caught(history):
    start = starts(history)[5]

    history.events.append(replace(start, token=start.token + 1000, node="other"))

    assert "double start" in violations(history)


@pytest.mark.parametrize(("attempt", "is_set_back"), [(1, False), (1, True), (2, False)])
def test_a_start_shifted_before_its_slot_is_caught(history, attempt, is_set_back):
    start = next(start for start in starts(history) if not start.key.trigger_id)
    early_us = start.key.slot_us - 1

    alter(history.events, start, wall_us=early_us, attempt=attempt, is_set_back=is_set_back)

    assert "early" in violations(history)


def test_a_retry_may_start_before_its_slot_after_the_clock_was_set_back(history):
    start = next(start for start in starts(history) if not start.key.trigger_id)
    early_us = start.key.slot_us - 1

    alter(history.events, start, wall_us=early_us, attempt=2, is_set_back=True)

    assert "early" not in violations(history)


def test_swapped_tokens_are_caught(history):
    retry = next(start for start in starts(history) if start.attempt == 2)
    first = start_of(history, retry.key, attempt=1)

    alter(history.events, first, token=retry.token)
    alter(history.events, retry, token=first.token)

    assert "token order" in violations(history)


def test_a_late_start_of_a_fenced_attempt_is_caught(history):
    retry = next(start for start in starts(history) if start.attempt == 2)
    first = start_of(history, retry.key, attempt=1)

    history.events.remove(first)
    history.events.append(replace(first, at_us=retry.at_us + US))

    assert "fence" in violations(history)


def test_a_reused_token_is_caught(history):
    first, *later = starts(history)
    second = next(start for start in later if start.key.job_id == first.key.job_id)

    alter(history.events, second, token=first.token)

    assert "token reuse" in violations(history)


def test_a_success_without_an_execution_is_caught(history):
    row = next(row for row in history.rows if row.state == "succeeded")

    for end in events_of(history, End):
        if end.key == row.key:
            history.events.remove(end)

    assert "unfounded success" in violations(history)


def test_a_success_that_the_ledger_forgot_is_caught(history):
    remove_faults(history)
    job_ids = {job.id for job in history.jobs}
    successes = [end for end in events_of(history, End) if end.outcome == "succeeded"]
    forgotten = next(end for end in successes if end.key.job_id in job_ids)

    history.rows = [row for row in history.rows if row.key != forgotten.key]

    assert "unrecorded" in violations(history)


def test_two_starts_of_an_at_most_once_job_are_caught(history):
    strict = next(job.id for job in history.jobs if job.definition.delivery == "at_most_once")
    start = next(start for start in starts(history) if start.key.job_id == strict)

    history.events.append(replace(start, attempt=2, token=10**6, at_us=start.at_us + US))

    assert "more than once" in violations(history)


@pytest.mark.parametrize("kind", ["hold", "disable", "delete"])
def test_a_start_after_a_stop_is_caught(history, kind):
    start = next(
        start for start in starts(history) if start.attempt == 1 and not start.key.trigger_id
    )
    stop_us = start.at_us - 9 * US
    op = Op(asked_us=stop_us - 1, acked_us=stop_us, wall_us=0, kind=kind, target=start.key.job_id)
    for operation in events_of(history, Op):
        if operation.kind in {"release", "enable"}:  # these would end the stop
            history.events.remove(operation)

    history.events.insert(0, op)

    assert f"start after {kind}" in violations(history)


def test_an_overlap_is_caught(history):
    def forbids_overlap(job):
        definitions = [version.definition for version in history.versions[job.id]]
        return all(
            definition.overlap != "allow" and definition.max_running == 1
            for definition in definitions
        )

    remove_faults(history)
    job_ids = {job.id for job in history.jobs if forbids_overlap(job)}
    row = next(
        row for row in history.rows if row.key.job_id in job_ids and row.state == "succeeded"
    )
    start = start_of(history, row.key, row.attempt)
    other = replace(start, key=RunKey(start.key.slot_us, start.key.job_id, "x"), token=10**6)

    history.events.insert(history.events.index(start) + 1, other)

    assert "overlap" in violations(history)


def test_the_changes_of_states_are_recorded(history):
    assert ("claimed", "succeeded") in history.transitions


def test_a_run_that_continues_after_its_end_is_caught(history):
    history.transitions = [*history.transitions, ("succeeded", "queued")]

    assert violations(history) == {"forbidden transition"}


def test_a_node_that_stopped_and_a_run_that_is_stuck_are_caught(history):
    history.stopped = ["n0.1: boom"]
    history.stuck = ["1-2 is queued"]

    assert violations(history) == {"node stopped", "stuck"}


@pytest.mark.parametrize(("choice", "state"), [("skip", "succeeded"), ("each", "missed")])
def test_a_release_that_was_not_obeyed_is_caught(history, choice, state):
    row = next(row for row in planned_rows(history) if row.started_us is not None)
    slot_us = row.key.slot_us
    hold = Hold(id=1, scope="all", target_id=0, reason="", who="", created_us=slot_us - 9 * US)
    history.releases = [Released(hold=hold, until_us=slot_us + 1, choice=choice)]

    alter(history.rows, row, state=state)

    assert "release ignored" in violations(history)
