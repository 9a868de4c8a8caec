"""A hold affects only its own time: twins with and without it decide the slots before it alike."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from everbell.domain.job import US, Misfire
from everbell.domain.ledger.decision import DueJob, Release
from everbell.domain.ledger.passed_slots import earlier_slots
from everbell.domain.ledger.planner import PlannerOptions, plan
from everbell.domain.reasons import RESTORE_REASON
from everbell.domain.schedule import parse_schedule
from support.contracts.making import NOW, definition, hold

MINUTE = 60 * US
SCHEDULE = parse_schedule("@every 1m", "UTC", anchor_us=NOW)
OPTIONS = PlannerOptions(look_ahead_us=0, grace_us=US, ranges=False)
CHOICES = st.sampled_from(["skip", "once", "each"])


def release(begin, end, choice, *, is_manual=False, reason=""):
    """Return the release of a hold between two minutes."""
    earlier = earlier_slots(replace(hold(), reason=reason), choice, is_manual=is_manual)
    return Release(NOW + int(begin * MINUTE), NOW + int(end * MINUTE), choice, earlier=earlier)


def fates(policy, *releases):
    """Return what happens to the slots of the minutes 0 to 5, half a minute after the last."""
    job = definition(overlap="allow", misfire=Misfire(policy=policy, max_catch_up=9))
    due = DueJob(id=1, version=1, project_id=1, next_slot_us=NOW, active=0, releases=releases)
    decision = plan(due, job, SCHEDULE, NOW + 330 * US, OPTIONS).decision
    rows = [(claim.slot_us, "runs") for claim in decision.claims]
    rows += [(mark.slot_us, mark.state) for mark in decision.unclaimed_slots]
    return [fate for _, fate in sorted(rows)]


@given(
    policy=st.sampled_from(["skip", "latest", "all"]),
    begin=st.integers(1, 4),
    length=st.integers(0, 3),
    choice=CHOICES,
    is_manual=st.booleans(),
)
def test_twins_decide_the_slots_before_a_hold_alike(policy, begin, length, choice, is_manual):
    ended = release(begin - 0.5, min(begin + length, 5), choice, is_manual=is_manual)

    with_hold = fates(policy, ended)

    is_stopped = is_manual and choice == "skip"
    assert with_hold[:begin] == (["missed"] * begin if is_stopped else fates(policy)[:begin])


def test_a_short_hold_keeps_the_backup_that_was_due_before_it():
    assert fates("latest", release(5.1, 5.4, "skip"))[5] == "runs"


@pytest.mark.parametrize(
    ("choice", "last_two"), [("once", ["missed", "runs"]), ("skip", ["runs", "skipped"])]
)
def test_under_latest_only_a_held_slot_that_runs_supersedes(choice, last_two):
    assert fates("latest", release(4.5, 5.4, choice))[4:] == last_two


def test_holds_that_overlap_are_one_period():
    decided = fates("all", release(1, 3, "each"), release(2, 5, "skip"))

    assert decided == ["runs", *["skipped"] * 4, "runs"]


def test_the_hold_of_a_restore_decides_even_the_slots_before_an_earlier_hold():
    restore = release(5.1, 5.2, "once", is_manual=True, reason=RESTORE_REASON)

    decided = fates("all", release(2, 3, "skip"), restore)

    assert decided == [*["skipped"] * 5, "runs"]
