from __future__ import annotations

import itertools
from collections import Counter

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from everbell.domain.errors import LimitError
from everbell.domain.job import US, CommandAction, Definition, Misfire
from everbell.domain.ledger.decision import DueJob, Release
from everbell.domain.ledger.overlap import QUEUE_MAX
from everbell.domain.ledger.planner import PlannerOptions, SlotPlan, due_slots, plan, skipped_slots
from everbell.domain.runs.waiting import Wait
from everbell.domain.schedule import parse_schedule
from support.costs.cpu import cpu_cost

T0 = 1_800_000_000 * US
LIMITS = PlannerOptions(look_ahead_us=500_000, grace_us=1_000_000)
EVERY_S = parse_schedule("@every 1s", "UTC", anchor_us=T0)
MINUTES = parse_schedule("* * * * *", "UTC")


def definition(**changes) -> Definition:
    return Definition(name="x", action=CommandAction(argv=("true",)), **changes)


def due(cursor_us: int = T0, **changes) -> DueJob:
    changes = {"active": 0, **changes}
    return DueJob(id=1, version=1, project_id=1, next_slot_us=cursor_us, **changes)


def decide(now_s: float, job: Definition | None = None, schedule=EVERY_S, **of_due) -> SlotPlan:
    now = T0 + round(now_s * US)
    return plan(due(**of_due), job or definition(), schedule, now, LIMITS)


def seconds(instants) -> list[float]:
    return [(one - T0) / US for one in instants]


def released(*holds) -> tuple[Release, ...]:
    """Return releases from (began, ended, choice), in seconds."""
    return tuple(
        Release(from_us=T0 + begin * US, until_us=T0 + end * US, choice=choice)
        for begin, end, choice in holds
    )


def claims(made: SlotPlan) -> list[float]:
    assert made.decision is not None
    return seconds(one.slot_us for one in made.decision.claims)


def unclaimed_slots(made: SlotPlan) -> list[tuple[float, str, str]]:
    assert made.decision is not None
    return [
        ((one.slot_us - T0) / US, one.state, one.reason) for one in made.decision.unclaimed_slots
    ]


def test_a_slot_inside_the_look_ahead_is_claimed_for_its_time():
    made = decide(-0.4)
    assert claims(made) == [0]
    assert made.decision.claims[0].due_us == T0
    assert made.decision.claims[0].trigger == "schedule"
    assert made.decision.next_slot_us == T0 + US
    assert made.decision.cursor_us == T0


def test_a_job_without_a_schedule_loses_its_cursor():
    made = decide(0, schedule=None)
    assert made.decision.next_slot_us is None
    assert not made.decision.claims


def test_the_last_slot_leaves_no_cursor():
    once = parse_schedule("@every 1s", "UTC", anchor_us=T0, end_us=T0)
    assert decide(0, schedule=once).decision.next_slot_us is None


LATE = [0, 1, 2, 3, 4, 5]


@pytest.mark.parametrize(
    ("misfire", "run", "missed"),
    [
        (Misfire(policy="skip"), [], LATE),
        (Misfire(policy="latest"), [5], LATE[:5]),
        (Misfire(policy="all"), LATE, []),
        (Misfire(policy="all", max_catch_up=2), [4, 5], LATE[:4]),
        (Misfire(policy="all", window_s=62.5), [4, 5], LATE[:4]),
        (Misfire(policy="latest", window_s=1), [], LATE),
        (Misfire(policy="all", max_catch_up=0), [], LATE),
    ],
)
def test_misfire_policy_decides_on_late_slots(misfire, run, missed):
    six = parse_schedule("@every 1s", "UTC", anchor_us=T0, end_us=T0 + 5 * US)
    made = decide(66, definition(misfire=misfire, overlap="allow"), six)
    assert claims(made) == run
    assert unclaimed_slots(made) == [(slot, "missed", "misfire") for slot in missed]
    assert all(one.trigger == "catch_up" for one in made.decision.claims)


def test_a_daily_job_whose_machine_was_off_for_the_night_runs_when_it_is_back():
    """The default, as with anacron; of a frequent job only the latest missed slot runs."""
    hour = 3600
    daily = parse_schedule("@every 24h", "UTC", anchor_us=T0)
    assert claims(decide(9 * hour, schedule=daily)) == [0]
    weekly = parse_schedule("@every 168h", "UTC", anchor_us=T0)
    assert claims(decide(6 * 24 * hour, schedule=weekly)) == [0]
    frequent = parse_schedule("@every 10m", "UTC", anchor_us=T0)
    made = decide(9 * hour + 300, schedule=frequent)
    assert claims(made) == [9 * hour]
    assert sum(mark.count for mark in made.decision.unclaimed_slots) == 9 * 6


def test_a_slot_inside_the_grace_is_not_late_and_supersedes_latest():
    made = decide(10.5, definition(misfire=Misfire(policy="latest"), overlap="allow"))
    assert claims(made) == [10, 11]
    assert unclaimed_slots(made) == [(slot, "missed", "misfire") for slot in range(10)]
    assert {one.trigger for one in made.decision.claims} == {"schedule"}


@pytest.mark.parametrize(
    ("choice", "run"), [("skip", []), ("once", [4]), ("each", [0, 1, 2, 3, 4])]
)
def test_a_release_decides_what_was_held(choice, run):
    made = decide(5.2, definition(overlap="allow"), releases=released((0, 5, choice)))
    assert claims(made) == [*run, 5]
    held_back = [slot for slot in range(5) if slot not in run]
    assert unclaimed_slots(made) == [(slot, "skipped", "held") for slot in held_back]


@pytest.mark.parametrize(
    ("releases", "run"),
    [
        # One hold after another: each choice is for what passed until then.
        ([(0, 3, "each"), (3, 6, "skip")], [0, 1, 2]),
        ([(0, 3, "skip"), (3, 6, "each")], [3, 4, 5]),
        ([(0, 3, "once"), (3, 6, "once")], [2, 5]),
        # A release of 1.5 also decides what passed before its hold.
        ([(2, 3, "each"), (5, 6, "skip")], [0, 1, 2]),
        # Released during another hold: nothing could run yet, so that one's release decides.
        ([(0, 3, "skip"), (2, 6, "each")], [0, 1, 2, 3, 4, 5]),
        ([(2, 3, "skip"), (0, 6, "each")], [0, 1, 2, 3, 4, 5]),
        ([(0, 1, "each"), (2, 4, "skip"), (3, 6, "once")], [0, 5]),
    ],
)
def test_each_release_decides_what_passed_until_the_job_could_run_again(releases, run):
    made = decide(6.2, definition(overlap="allow"), releases=released(*releases))
    assert claims(made) == [*run, 6]
    held_back = [slot for slot in range(6) if slot not in run]
    assert unclaimed_slots(made) == [(slot, "skipped", "held") for slot in held_back]


def test_slots_after_a_release_are_for_the_misfire_policy():
    job = definition(overlap="allow", misfire=Misfire(policy="skip"))
    made = decide(6.2, job, releases=released((0, 3, "each")))
    assert claims(made) == [0, 1, 2, 6]
    assert unclaimed_slots(made) == [(slot, "missed", "misfire") for slot in (3, 4, 5)]


@pytest.mark.parametrize(
    ("until_s", "run"),
    [
        (1000, [4, 5, 6]),  # The clock was ahead when the hold was released.
        (5, [5, 6]),  # It was behind after that, and is right again.
    ],
)
def test_a_release_of_the_future_decides_what_had_passed_when_the_clock_was_set_back(until_s, run):
    [release] = released((0, until_s, "skip"))
    job = definition(overlap="allow", misfire=Misfire(policy="all", max_catch_up=9))
    made = decide(6.2, job, releases=(replace(release, set_back_us=T0 + 4 * US),))
    assert claims(made) == run


def test_of_a_long_backlog_each_release_decides_its_part():
    now = T0 + 50_000 * US
    job = definition(overlap="allow", misfire=Misfire(policy="skip"))
    releases = released((0, 10_000, "once"), (10_000, 40_000, "skip"))
    ran, reasons, cursor = [], Counter(), T0
    while cursor <= now:
        made = plan(due(cursor, releases=releases), job, EVERY_S, now, LIMITS)
        ran += claims(made)
        reasons.update({one.reason: one.count for one in made.decision.unclaimed_slots})
        cursor = made.decision.next_slot_us
    assert ran == [9_999, 49_999, 50_000]
    assert reasons == {"held": 39_999, "misfire": 9_999}


def test_a_release_of_each_keeps_the_newest_that_fit_the_queue_over_a_long_backlog():
    slots = 20_600
    now = T0 + slots * US
    job = definition(overlap="allow", misfire=Misfire(max_catch_up=1))
    held = {"releases": (Release(from_us=T0, until_us=now - 1, choice="each"),)}
    made = plan(due(**held), job, EVERY_S, now, LIMITS)
    ran, skipped = 0, 0
    while made.decision is not None:
        ran += sum(one.trigger == "catch_up" for one in made.decision.claims)
        skipped += sum(one.count for one in made.decision.unclaimed_slots)
        if made.decision.next_slot_us > now:
            break
        made = plan(due(made.decision.next_slot_us, **held), job, EVERY_S, now, LIMITS)
    assert ran == QUEUE_MAX
    assert ran + skipped == slots


@pytest.mark.parametrize(
    ("overlap", "active", "queued", "mark", "replace"),
    [
        ("skip", 1, 0, "skipped", False),
        ("queue", 1, 0, "queued", False),
        ("queue", 0, 1, "queued", False),
        ("replace", 1, 0, "queued", True),
    ],
)
def test_overlap_decides_when_the_job_is_busy(overlap, active, queued, mark, replace):
    made = decide(0, definition(overlap=overlap), active=active, queued=queued)
    assert claims(made) == []
    assert unclaimed_slots(made)[0][:2] == (0, mark)
    assert made.replace is replace


@pytest.mark.parametrize(
    ("job", "active", "queued", "reason"),
    [
        ({"overlap": "queue"}, 1, 0, "overlap"),
        ({"overlap": "queue"}, 1, 3, "overlap"),
        ({"overlap": "queue"}, 0, 1, "queue"),
        ({"overlap": "replace"}, 1, 0, "overlap"),
        ({"limits": ("db",)}, 0, 0, "limit"),
        ({"limits": ("db",), "overlap": "allow"}, 9, 9, "limit"),
        ({"limits": ("db",), "overlap": "queue"}, 1, 0, "overlap"),
        ({"limits": ("db",), "overlap": "queue"}, 0, 1, "queue"),
    ],
)
def test_a_slot_that_waits_says_for_what(job, active, queued, reason):
    made = decide(0, definition(**job), active=active, queued=queued)
    assert claims(made) == []
    assert unclaimed_slots(made) == [(0, "queued", reason)]


def test_a_run_that_only_waits_for_a_shared_limit_replaces_nothing():
    job = definition(limits=("db",), overlap="replace", max_running=2)
    assert not decide(0, job, active=1).replace
    assert decide(0, job, active=2).replace
    assert decide(0, job, active=1, queued=1).replace


def test_overlap_skips_a_job_with_a_shared_limit_only_when_the_same_job_is_running():
    job = definition(limits=("db",))
    assert unclaimed_slots(decide(0, job, active=1)) == [(0, "skipped", "overlap")]
    assert unclaimed_slots(decide(0, job, queued=1)) == [(0, "skipped", "backlog")]


def test_a_slot_is_skipped_as_backlog_while_the_run_before_it_has_not_started():
    assert unclaimed_slots(decide(0, definition(), active=1)) == [(0, "skipped", "overlap")]
    assert unclaimed_slots(decide(0, definition(), active=1, waiting=1)) == [
        (0, "skipped", "backlog")
    ]
    two = definition(max_running=2)
    assert unclaimed_slots(decide(0, two, active=2, waiting=1)) == [(0, "skipped", "overlap")]


def hand_on(now_s: float, job: Definition | None = None, **of_due) -> SlotPlan:
    limits = replace(LIMITS, waits=Wait.NODE)
    return plan(due(**of_due), job or definition(), EVERY_S, T0 + round(now_s * US), limits)


def test_a_node_that_runs_nothing_queues_slots_at_their_instant():
    early, made = hand_on(-0.1), hand_on(0)
    assert early.decision is None
    assert early.wait_until_us == T0
    assert claims(made) == []
    assert unclaimed_slots(made) == [(0, "queued", "worker")]
    assert made.decision.next_slot_us == T0 + US


@pytest.mark.parametrize(
    ("job", "counts", "expected"),
    [
        ({}, {"active": 1}, ("skipped", "overlap")),
        ({}, {"queued": 1}, ("skipped", "backlog")),
        ({"max_running": 2}, {"active": 1}, ("queued", "worker")),
        ({"max_running": 2}, {"active": 1, "queued": 1}, ("skipped", "overlap")),
        ({"overlap": "allow"}, {"active": 9, "queued": 9}, ("queued", "worker")),
        ({"overlap": "queue"}, {"active": 1}, ("queued", "overlap")),
        ({"limits": ("db",)}, {}, ("queued", "limit")),
    ],
)
def test_overlap_holds_also_for_what_is_handed_on(job, counts, expected):
    assert unclaimed_slots(hand_on(0, definition(**job), **counts)) == [(0, *expected)]


def test_overlap_allow_never_waits():
    assert claims(decide(0, definition(overlap="allow"), active=99)) == [0]


def test_max_running_bounds_the_claims_and_is_handed_to_the_store():
    made = decide(0.9, definition(max_running=2), active=1)
    assert claims(made) == [0]
    assert made.decision.claims[0].max_active == 2
    assert made.wait_until_us == T0 + US
    assert made.decision.next_slot_us == T0 + US


def test_a_busy_job_is_not_decided_before_the_slots_time():
    made = decide(-0.3, active=1)
    assert made.decision is None
    assert made.wait_until_us == T0


def test_catch_up_runs_wait_in_the_queue_also_when_overlap_skips():
    made = decide(5.9, definition(misfire=Misfire(policy="all")), active=1)
    states = {slot: state for slot, state, _ in unclaimed_slots(made)}
    assert states == {0: "queued", 1: "queued", 2: "queued", 3: "queued", 4: "queued", 5: "skipped"}


def test_a_full_queue_skips():
    made = decide(0, definition(overlap="queue"), active=1, queued=QUEUE_MAX)
    assert unclaimed_slots(made) == [(0, "skipped", "queue_full")]


def test_ten_thousand_missed_minutes_cost_little_and_make_one_range():
    first = MINUTES.next_us(T0)
    now = first + 10_000 * 60 * US
    job = definition(misfire=Misfire(policy="latest"))
    assert cpu_cost(lambda: plan(due(first), job, MINUTES, now, LIMITS)) < 60
    made = plan(due(first), job, MINUTES, now, LIMITS)
    [mark] = made.decision.unclaimed_slots
    assert mark.slot_us == first
    assert mark.count == 10_000
    assert mark.state == "missed"
    assert mark.until_us == now - 60 * US
    assert [one.slot_us for one in made.decision.claims] == [now]
    singles = plan(
        due(first), job, MINUTES, now, replace(LIMITS, ranges=False)
    ).decision.unclaimed_slots
    assert [one.slot_us for one in singles] == list(range(first, now, 60 * US))


def test_undecided_slots_are_marked_up_to_now():
    first = MINUTES.next_us(T0)
    now = first + 120 * US
    unclaimed_slots = skipped_slots(
        due_slots(first, MINUTES, now, ranges=True), "disabled", ranges=True
    )
    assert [(one.slot_us, one.state, one.reason) for one in unclaimed_slots] == [
        (first + minute * 60 * US, "skipped", "disabled") for minute in range(3)
    ]
    for nothing in ((first, MINUTES, first - 1), (None, MINUTES, now), (first, None, now)):
        assert due_slots(*nothing, ranges=True) == []


def test_more_slots_than_can_be_marked_are_refused():
    with pytest.raises(LimitError, match="undecided"):
        due_slots(T0, EVERY_S, T0 + 2_000_000 * US, ranges=True)
    due = due_slots(T0, EVERY_S, T0 + 50_000 * US, ranges=True)
    [whole] = skipped_slots(due, "disabled", ranges=True)
    assert whole.count == 50_001
    with pytest.raises(LimitError, match="undecided"):
        due_slots(T0, EVERY_S, T0 + 50_000 * US, ranges=False)


def test_a_longer_backlog_takes_several_passes_and_ends():
    cursor, now, counted, passes = T0, T0 + 200_000 * US, 0, 0
    job = definition(misfire=Misfire(policy="skip"), overlap="allow")
    while cursor <= now:
        made = plan(due(cursor), job, EVERY_S, now, LIMITS)
        counted += sum(one.count for one in made.decision.unclaimed_slots) + len(
            made.decision.claims
        )
        cursor, passes = made.decision.next_slot_us, passes + 1
    assert counted == 200_001
    assert passes < 20


@st.composite
def situations(draw):
    now = T0 + draw(st.integers(0, 400_000_000))
    job = definition(
        overlap=draw(st.sampled_from(["skip", "queue", "allow", "replace"])),
        max_running=draw(st.integers(1, 3)),
        misfire=Misfire(
            policy=draw(st.sampled_from(["skip", "latest", "all"])),
            window_s=draw(st.sampled_from([0.0, 5.0, 60.0, 3600.0])),
            max_catch_up=draw(st.integers(1, 20)),
        ),
    )
    schedule = parse_schedule(
        draw(st.sampled_from(["@every 1s", "@every 7s", "*/10 * * * * *", "* * * * *"])),
        "UTC",
        anchor_us=T0,
        end_us=draw(st.none() | st.integers(T0, T0 + 500_000_000)),
    )
    cursor = schedule.next_us(T0 - 1 + draw(st.integers(0, 100)) * US)
    moments = st.integers(T0, now + US)
    ends = sorted(draw(st.lists(moments, max_size=3)))
    job_due = due(
        cursor or T0,
        active=draw(st.integers(0, 3)),
        queued=draw(st.integers(0, 2)),
        releases=tuple(
            Release(
                from_us=min(draw(moments), end),
                until_us=end,
                choice=draw(st.sampled_from(["skip", "once", "each"])),
            )
            for end in ends
        ),
    )
    return job_due, job, schedule, now


@given(situations())
def test_every_slot_is_decided_exactly_once_or_left(situation):
    job_due, job, schedule, now = situation
    made = plan(job_due, job, schedule, now, LIMITS)
    horizon = now + LIMITS.look_ahead_us
    slots = [job_due.next_slot_us, *schedule.slots_us(job_due.next_slot_us, 10_000, horizon)]
    if made.decision is None:
        assert made.wait_until_us == slots[0] > now
        return
    decided = [one.slot_us for one in made.decision.claims]
    for mark in made.decision.unclaimed_slots:
        until = mark.slot_us if mark.until_us is None else mark.until_us
        covered = [slot for slot in slots if mark.slot_us <= slot <= until]
        assert len(covered) == mark.count
        decided += covered
    cursor = made.decision.next_slot_us
    assert sorted(decided) == [slot for slot in slots if cursor is None or slot < cursor]
    assert len(decided) == len(set(decided))
    left = [slot for slot in slots if cursor is not None and slot >= cursor]
    assert all(slot > now for slot in left), "only what lies ahead may wait"
    assert cursor == (left[0] if left else schedule.next_us(slots[-1]))
    room = None if job.overlap == "allow" else max(job.max_running - job_due.active, 0)
    assert room is None or len(made.decision.claims) <= room
    times = [one.slot_us for one in made.decision.unclaimed_slots]
    assert times == sorted(times)


@given(situations())
def test_the_same_situation_gives_the_same_plan(situation):
    assert plan(*situation, LIMITS) == plan(*situation, LIMITS)


def test_a_decision_carries_what_it_was_made_on():
    changed = msgspec.structs.replace(due(), version=9, project_id=4)
    decision = plan(changed, definition(), EVERY_S, T0, LIMITS).decision
    assert decision.job_id == 1
    assert decision.version == 9
    assert decision.project_id == 4


@pytest.mark.parametrize(
    "text", ["0 9 * * *", "0,30 9 * * *", "0 9,10 * * *", "@at 2027-01-16T09:00"]
)
@pytest.mark.parametrize(
    "updated", ["Etc/GMT-4", "Etc/GMT-5", "Asia/Kolkata", "Etc/GMT-7", "Etc/GMT-8"]
)
def test_new_rules_of_a_zone_run_nothing_twice(text, updated):
    before, after = parse_schedule(text, "Etc/GMT-6"), parse_schedule(text, updated)
    cursor_us, end_us, ran = before.next_us(T0), T0 + 2 * 86_400 * US, []
    while cursor_us and cursor_us < end_us:
        decision = plan(due(cursor_us), definition(), after, cursor_us, LIMITS).decision
        ran += [claim.slot_us for claim in decision.claims]
        cursor_us = decision.next_slot_us
    wanted = after.slots_us(T0, 10, end_us)
    if wanted[0] > before.next_us(T0):
        assert ran == wanted
    else:  # slots that have moved before the stored time run once, at that time
        assert ran == [before.next_us(T0), *after.slots_us(before.next_us(T0), 10, end_us)]


@pytest.mark.parametrize("updated", ["Etc/GMT-5", "Etc/GMT-7"])
def test_two_nodes_whose_zone_rules_differ_by_an_hour_run_a_daily_job_once(updated):
    old_rules = parse_schedule("0 9 * * *", "Etc/GMT-6")
    new_rules = parse_schedule("0 9 * * *", updated)
    day_us = 86_400 * US
    midnight_us = T0 - T0 % day_us  # in UTC, the slots are between 02:00 and 04:00
    end_us = midnight_us + 4 * day_us
    # Either node may make any decision, so try every order in which they can take turns.
    for nodes in itertools.product((old_rules, new_rules), repeat=9):
        now_us = cursor_us = nodes[0].next_us(midnight_us)
        days = []
        for schedule in nodes[1:]:
            if cursor_us >= end_us:
                break
            now_us = max(now_us, cursor_us)
            decision = plan(due(cursor_us), definition(), schedule, now_us, LIMITS).decision
            days += [(claim.slot_us - midnight_us) // day_us for claim in decision.claims]
            cursor_us = decision.next_slot_us
        assert days == [0, 1, 2, 3]
