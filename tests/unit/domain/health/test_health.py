"""The rule of health. Times are minutes from the start."""

from __future__ import annotations

import random
from datetime import datetime

import pytest
from msgspec.structs import replace

from everbell.domain.health.facts import Facts, HealthRecord
from everbell.domain.health.health import problems
from everbell.domain.health.remembering import to_remember
from everbell.domain.job import US, CommandAction, ContainerAction, Definition, Job, Misfire
from everbell.domain.machines.containers import GONE_TAG
from everbell.domain.run import FINAL, Run, RunKey
from everbell.domain.schedule.base import to_us
from everbell.domain.times import time_text
from support.effort import EFFORT

MINUTE = 60 * US


def at(minute):
    return None if minute is None else round((1_000_000 + minute) * MINUTE)


def run(slot, state, began=None, ended=None, **given):
    return Run(
        key=RunKey(at(slot), 1),
        project_id=1,
        version=1,
        state=state,
        started_us=at(began),
        finished_us=at(ended),
        **{"due_us": at(slot), **given},
    )


def good(slot, took=1):
    return run(slot, "succeeded", slot, slot + took)


def codes(runs, now, **given):
    return [it.code for it in found(runs, now, **given)]


def found(runs, now, **given):
    return problems(facts_of(runs, **given), at(now))


def facts_of(runs, **given):
    def part(kind):
        return {name: given.pop(name) for name in [*given] if name in kind.__struct_fields__}

    usual = {"name": "a", "action": CommandAction(argv=("a",)), "schedule": "@every 5m"}
    definition = Definition(**usual | {"overlap": "skip"} | part(Definition))
    job = Job(
        id=1,
        uuid="u",
        project_id=1,
        definition=definition,
        version=1,
        enabled=True,
        created_us=at(-100),
        updated_us=at(-100),
        next_slot_us=None,
    )
    passed = [it for it in runs if it.state in {"skipped", "missed", "cancelled"}]
    return Facts(
        job=replace(job, **part(Job)),
        results=[it for it in runs if it.state in FINAL and it not in passed],
        passed=passed,
        unfinished=[it for it in runs if it.state not in FINAL],
        **given,
    )


OVERLAP = run(5, "skipped", reason="overlap")
REPLACED = [run(it, "cancelled", it, it + 5) for it in (0, 5, 10)]
HEALTHY = {
    "nothing yet": ([], {}),
    "a run for later": ([run(0, "queued", due_us=at(90), trigger="manual")], {}),
    "a retry that isn't due": ([run(0, "claimed", attempt=2, due_us=at(90))], {}),
    "a long run that was just returned": (
        [run(0, "queued", attempt=2)],
        {"returned_us": {RunKey(at(0), 1): at(15)}},
    ),
    "a queue that moves": ([run(1, "queued"), run(0, "succeeded", 14, 15)], {}),
    "an overlap, then a success": ([good(0, 7), OVERLAP], {}),
    "an overlap with a run that was deleted": ([OVERLAP], {}),
    "a usual long run": ([good(-50, 15), run(0, "running", 0), OVERLAP], {}),
    "a long run that blocks nothing": ([good(-50), run(0, "running", 0)], {}),
    "cancelled by a person": ([run(0, "cancelled", 0, 7), OVERLAP], {}),
    "nothing to do": ([run(0, "missed"), run(5, "skipped", reason="nothing_to_do")], {}),
    "held or drained": ([run(0, "queued")], {"is_paused": True, "undecided_us": at(0)}),
    "a resolved failure": ([run(0, "failed", 0, 1)], {}),
    "a retry of an old slot succeeded": ([run(5, "lost", 5, 6), run(0, "succeeded", 8, 9)], {}),
}
UNHEALTHY = {
    "failed": ([run(0, "failed", 0, 1), run(5, "cancelled", 5, 6)], {"failures": 1}),
    "lost": ([run(0, "lost", 0, 1), run(5, "skipped", reason="nothing_to_do")], {}),
    "gave_up": ([run(0, "failed", None, 1, reason="needs", error="gave up")], {}),
    "no_machine": ([run(0, "queued", attempt=2, trigger="chain")], {"no_machine": "it is off"}),
    "no_contact": (
        [good(-50, 30), run(0, "running", 0, node="a"), good(15)],
        {"silent_us": {"a": at(2)}, "is_paused": True},
    ),
    "waiting": ([run(0, "queued", trigger="manual")], {}),
    "hanging": ([good(-5), *(run(it, "running", it) for it in (0, 5, 10, 19.9))], {}),
    "replaced": ([good(-50, 4), *REPLACED, run(15, "running", 15)], {"overlap": "replace"}),
    "missed": ([run(0, "skipped", reason="a reason of a later version")], {}),
}


@pytest.mark.parametrize("name", HEALTHY)
def test_ordinary_life_needs_no_attention(name):
    runs, given = HEALTHY[name]
    assert codes(runs, 20, **given) == []


@pytest.mark.parametrize("code", UNHEALTHY)
def test_anything_else_does(code):
    runs, given = UNHEALTHY[code]
    assert codes(runs, 20, **given) == [code]


@pytest.mark.parametrize(
    ("runs", "overdue"), [([run(0, "queued")], 10), ([run(0, "running", 0)], 24 * 60)]
)
def test_work_is_overdue_at_the_stated_time(runs, overdue):
    assert not codes(runs, overdue - 0.1)
    assert codes(runs, overdue)


CANCELLED = run(18, "cancelled", None, 19, trigger="manual")


@pytest.mark.parametrize(
    ("runs", "code"),
    [
        ([run(-1500, "running", -1500), CANCELLED], "hanging"),
        ([run(-1500, "running", -1500), good(15), run(19.9, "running", 19.9)], "hanging"),
        ([*(run(it, "running", it) for it in (0, 4, 8)), good(2), good(6), good(15)], "hanging"),
        ([run(0, "queued", trigger="manual"), CANCELLED], "waiting"),
    ],
)
def test_the_end_of_another_run_hides_none_that_hangs_or_waits(runs, code):
    assert codes(runs, 20, overlap="allow") == [code]


def test_the_hint_shows_the_run_that_failed_also_if_a_later_one_ended_first():
    failed = run(0, "failed", 0, 9)
    [problem] = found([failed, good(5)], 20, failures=1, overlap="allow")
    assert problem.hint == f"everbell run logs {failed.id}"


def test_the_hint_for_missed_periods_begins_after_the_last_success():
    manual = run(2, "succeeded", 2, 3, trigger="manual")
    runs = [run(-20, "skipped", reason="held"), good(-5), manual, *MISSED]

    [problem] = found(runs, 20, misfire=Misfire(policy="all"))

    _, _, since = problem.hint.partition("--since ")
    assert at(-5) < to_us(datetime.fromisoformat(since)) <= at(0)


RUN_MISSED = "failed retry --include scheduled --include never_ran --job a"
MISSED = [run(0, "missed", reason="misfire"), run(5, "missed", reason="misfire", until_us=at(15))]
FAILED = [run(0, "failed", 0, 1), run(5, "timed_out", 5, 6, error="timed out")]
QUEUED = [run(5, "queued"), run(0, "queued")]
GONE = {"enabled": False, "tags": (GONE_TAG,), "record": HealthRecord(gone_us=at(3))}
# Runs and facts, then the problem: code, since, slots of its run and its blocker, hint and cause.
EXPLAINED = [
    (FAILED, {"failures": 2}, "failed", 1, 5, None, "logs a", "its last 2 runs failed: timed out"),
    ([], {"failures": 1}, "failed", -100, None, None, "logs a", "its last run failed"),
    (
        FAILED[:1],
        {"failures": 1, "deleted": {FAILED[0].key}},
        *("failed", 1, None, None, "job run a", "its last run failed"),
    ),
    (
        FAILED,
        {"failures": 2, "parked": "why"},
        "parked",
        1,
        5,
        None,
        "job resolve a",
        "the job is parked",
    ),
    ([], {"quarantined": "?"}, "unreadable", -100, None, None, "why a", "the job waits for a node"),
    (*UNHEALTHY["lost"], "lost", 1, 0, None, "why a", "its last run was lost: "),
    (*UNHEALTHY["gave_up"], "gave_up", 1, 0, None, "why a", "its last run gave up"),
    (*UNHEALTHY["no_machine"], "no_machine", 0, 0, None, "why a", "it is off"),
    (*UNHEALTHY["no_contact"], "no_contact", 2, 0, None, "why a", "no contact with the machine"),
    (
        *UNHEALTHY["hanging"],
        *("hanging", 10, 0, 0, "run cancel {0}", "run {0} has been running since {t0}, and 3 more"),
    ),
    (*UNHEALTHY["replaced"], "replaced", 5, 10, None, "why a", "its last 3 runs were replaced"),
    ([], {"undecided_us": at(5)}, "waiting", 5, None, None, "why a", "no node plans its runs"),
    (QUEUED, {}, "waiting", 0, 0, None, "why a", "no node takes its runs"),
    (
        QUEUED,
        {"limits": ("db", "disk")},
        *("waiting", 0, 0, None, "why a", "waiting for the shared limit `db` or `disk`"),
    ),
    (QUEUED[1:], {"run_on": "each"}, "waiting", 0, 0, None, "run cancel {0}", "run {0} can't"),
    (
        [run(0, "claimed")],
        {},
        "waiting",
        0,
        0,
        0,
        "run cancel {0}",
        "a node has taken run {0}, but",
    ),
    (
        [run(0, "claimed", attempt=2)],
        {},
        *("waiting", 0, 0, 0, "run cancel {0}", "run {0} waits for attempt 2 at {t0}"),
    ),
    (
        [run(0, "running", 0), OVERLAP],
        {},
        *("hanging", 5, 0, 0, "run cancel {0}", "run {0} has been running since {t0}"),
    ),
    (MISSED, {}, "missed", 0, 5, None, RUN_MISSED, "its latest run was missed: "),
    (MISSED, {"is_cut": True}, "missed", -100, 5, None, RUN_MISSED, "its latest run was missed"),
    ([good(-9), *MISSED], {"is_cut": True}, "missed", -8, 5, None, RUN_MISSED, "its latest run"),
    (
        [],
        {"action": ContainerAction(container="db", argv=("a",)), **GONE},
        *(
            "container_gone",
            3,
            None,
            None,
            "job resolve a",
            "it was disabled, because the container `db`",
        ),
    ),
]


@pytest.mark.parametrize("case", EXPLAINED, ids=lambda it: it[2])
def test_a_problem_says_since_when_which_run_and_what_to_do(case):
    runs, given, code, since, slot, blocker, hint, cause = case
    [it], first = found(runs, 20, **given), run(0, "queued").id
    run_slot_us = it.run and it.run.key.slot_us
    blocker_slot_us = it.blocker and it.blocker.key.slot_us
    assert it.code == code
    assert it.since_us == at(since)
    assert run_slot_us == at(slot)
    assert blocker_slot_us == at(blocker)
    assert it.hint == f"everbell {hint.format(first)}"
    assert it.cause.startswith(cause.format(first, t0=time_text(at(0))))
    assert it.is_stall is (code not in {"failed", "parked", "unreadable", "lost", "gave_up"})


@pytest.mark.parametrize("seed", range(3 * EFFORT))
def test_a_record_shows_the_same_problems_as_the_runs_that_it_outlives(seed):
    rng = random.Random(seed)
    for _ in range(100):
        runs, failures = [], 0
        for slot in range(0, 5 * rng.randrange(9), 5):
            state = rng.choice(sorted(FINAL))
            began = None if state in {"missed", "skipped"} else slot
            runs.append(run(slot, state, began, slot + 1))
            failures = 0 if state == "succeeded" else failures + (state in {"failed", "timed_out"})
        facts = facts_of(runs, failures=failures)
        record = to_remember(facts, at(60), is_reported=False)
        before = [(it.code, it.since_us, it.cause) for it in problems(facts, at(60))]
        assert (record is None) is (not before)
        after = found(record.runs, 60, failures=failures, record=record) if record else []
        assert [(it.code, it.since_us, it.cause) for it in after] == before


@pytest.mark.parametrize(("started", "expected"), [(9, []), (19, ["waiting"])])
def test_a_run_only_excuses_a_wait_for_a_limit_if_it_started_before_that_was_overdue(
    started, expected
):
    runs = [good(-50, 15), run(0, "queued"), run(1, "running", started)]

    assert codes(runs, 20, wait_text="the limit is full") == expected


def test_a_record_keeps_a_slot_that_gave_way_to_other_input():
    manual = run(4, "succeeded", 4, 6, trigger="manual")
    facts = facts_of([manual, OVERLAP], with_input=frozenset({manual.key}))

    record = to_remember(facts, at(7), is_reported=False)

    assert record == HealthRecord(runs=(manual, OVERLAP), with_input=(manual.key,))


@pytest.mark.parametrize(
    "record",
    [HealthRecord(noted=(RunKey(at(0), 1),)), HealthRecord(gone_us=at(20))],
    ids=["a run is about to end", "the job is about to be disabled"],
)
def test_a_healthy_job_keeps_its_record_for_a_change_that_is_not_stored_yet(record):
    assert to_remember(facts_of([], record=record), at(20), is_reported=False) == record
