"""The rule of health. Times are minutes from the start."""

from __future__ import annotations

import pytest

from everbell.domain.health.health import Facts, problems
from everbell.domain.job import US, CommandAction, Definition, Job
from everbell.domain.run import FINAL, Run, RunKey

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


def found(runs, now, *, overlap="skip", failures=0, **given):
    definition = Definition(
        name="a", action=CommandAction(argv=("a",)), schedule="@every 5m", overlap=overlap
    )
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
        failures=failures,
    )
    passed = [it for it in runs if it.state in {"skipped", "missed", "cancelled"}]
    facts = Facts(
        job=job,
        results=[it for it in runs if it.state in FINAL and it not in passed],
        passed=passed,
        unfinished=[it for it in runs if it.state not in FINAL],
        **given,
    )
    return list(problems(facts, at(now)))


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
    "gave_up": ([run(0, "failed", None, 1, reason="needs")], {}),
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
