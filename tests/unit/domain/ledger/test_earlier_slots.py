"""What happens to the slots that were already overdue when a hold began.

Times are minutes. A job has slots at 0, 1, 2, 3, 4 and 5, and a node decides them all at 5.5.
A hold covers the slots from its `begin` up to, but not including, its `end`. The `choice` of its
release decides those: `skip` runs none, `once` the last, and `each` all. Other slots follow the
job's misfire `policy`: `skip` runs none, `latest` the last, and `all` all.
"""

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from everbell.domain.jobs.policies import Misfire
from everbell.domain.ledger.decision import DueJob, Release
from everbell.domain.ledger.passed_slots import earlier_slots
from everbell.domain.ledger.planner import PlannerOptions, plan
from everbell.domain.schedule import parse_schedule
from everbell.domain.stored_sentences import RESTORE_REASON
from everbell.domain.times import US
from support.contracts.making import NOW, definition, hold

MINUTE = 60 * US
SCHEDULE = parse_schedule("@every 1m", "UTC", anchor_us=NOW)
OPTIONS = PlannerOptions(look_ahead_us=0, grace_us=US, ranges=False)
POLICIES = st.sampled_from(["skip", "latest", "all"])
ENDINGS_EXCEPT_MANUAL_SKIP = st.sampled_from(
    [
        {"choice": "skip", "is_manual": False},
        {"choice": "once", "is_manual": False},
        {"choice": "once", "is_manual": True},
        {"choice": "each", "is_manual": False},
        {"choice": "each", "is_manual": True},
    ]
)


def at(minute):
    return NOW + int(minute * MINUTE)


def ended_hold(*, begin, end, choice, is_manual=False, reason=""):
    """Return the release of a hold. Unless `is_manual`, the hold has expired."""
    earlier = earlier_slots(replace(hold(), reason=reason), choice, is_manual=is_manual)
    return Release(at(begin), at(end), choice, earlier=earlier)


def fates(*releases, policy, before=6):
    """Return what happens to each slot before a minute, as {minute: fate}."""
    job = definition(overlap="allow", misfire=Misfire(policy=policy, max_catch_up=9))
    due = DueJob(id=1, version=1, project_id=1, next_slot_us=NOW, active=0, releases=releases)
    decision = plan(due, job, SCHEDULE, at(5.5), OPTIONS).decision
    rows = [(claim.slot_us, "runs") for claim in decision.claims]
    rows += [(mark.slot_us, mark.state) for mark in decision.unclaimed_slots]
    by_minute = {(slot_us - NOW) // MINUTE: fate for slot_us, fate in rows}
    assert len(by_minute) == len(rows), "a slot was decided twice"
    assert max(by_minute) <= 5, "a future slot was decided"
    return {minute: fate for minute, fate in by_minute.items() if minute < before}


@given(
    policy=POLICIES,
    first_held=st.integers(1, 4),
    length=st.integers(0, 3),
    ending=ENDINGS_EXCEPT_MANUAL_SKIP,
)
def test_a_hold_does_not_affect_the_slots_before_it(policy, first_held, length, ending):
    held = ended_hold(begin=first_held - 0.5, end=min(first_held + length, 5), **ending)

    with_hold = fates(held, policy=policy, before=first_held)
    without_hold = fates(policy=policy, before=first_held)

    assert with_hold == without_hold


@given(policy=POLICIES, first_held=st.integers(1, 4), length=st.integers(0, 3))
def test_after_a_manual_skip_all_slots_before_the_hold_are_missed(policy, first_held, length):
    end = min(first_held + length, 5)
    held = ended_hold(begin=first_held - 0.5, end=end, choice="skip", is_manual=True)

    fate = fates(held, policy=policy, before=first_held)

    assert fate == dict.fromkeys(range(first_held), "missed")


def test_a_slot_that_was_due_just_before_a_short_hold_still_runs():
    after_slot_5 = ended_hold(begin=5.1, end=5.4, choice="skip")

    fate = fates(after_slot_5, policy="latest")

    assert fate[5] == "runs"


def test_under_latest_a_held_slot_that_runs_supersedes_the_slot_before_the_hold():
    over_slot_5 = ended_hold(begin=4.5, end=5.4, choice="once")

    fate = fates(over_slot_5, policy="latest")

    assert fate[4] == "missed"
    assert fate[5] == "runs"


def test_under_latest_the_slot_before_the_hold_runs_if_the_held_slot_is_skipped():
    over_slot_5 = ended_hold(begin=4.5, end=5.4, choice="skip")

    fate = fates(over_slot_5, policy="latest")

    assert fate[4] == "runs"
    assert fate[5] == "skipped"


def test_if_holds_overlap_the_last_release_decides_the_slots_of_both():
    over_slots_1_and_2 = ended_hold(begin=1, end=3, choice="each")
    over_slots_2_to_4 = ended_hold(begin=2, end=5, choice="skip")

    fate = fates(over_slots_1_and_2, over_slots_2_to_4, policy="all")

    assert fate == {0: "runs", 1: "skipped", 2: "skipped", 3: "skipped", 4: "skipped", 5: "runs"}


def test_the_hold_of_a_restore_decides_even_the_slots_before_an_earlier_hold():
    """Any slot before a restore may have run already, so its `once` overrides the policy `all`."""
    over_slot_2 = ended_hold(begin=2, end=3, choice="skip")
    restore = ended_hold(begin=5.1, end=5.2, choice="once", is_manual=True, reason=RESTORE_REASON)

    fate = fates(over_slot_2, restore, policy="all")

    assert fate == {0: "skipped", 1: "skipped", 2: "skipped", 3: "skipped", 4: "skipped", 5: "runs"}
