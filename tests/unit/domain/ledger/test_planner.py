"""The planner claims, queues, skips or misses a job's slots, and moves its cursor.

Times are seconds after T0, 2027-01-15 08:00 UTC. By default, the job is due every second, and its
cursor (its first undecided slot) is at 0. A slot can be claimed 0.5 s early, and is late after 1 s.
A *release* is the end of a hold, and chooses which held slots run: `skip`, `once` or `each`.
"""

import itertools
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from everbell.domain.errors import LimitError
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Misfire
from everbell.domain.ledger.decision import DueJob, Release
from everbell.domain.ledger.overlap import QUEUE_MAX
from everbell.domain.ledger.planner import PlannerOptions, SlotPlan, due_slots, plan, skipped_slots
from everbell.domain.runs.waiting import Wait
from everbell.domain.schedule import parse_schedule
from everbell.domain.times import US
from support.costs.cpu import cpu_cost

T0 = 1_800_000_000 * US
HOUR = 3600
DAY = 24 * HOUR
OPTIONS = PlannerOptions(look_ahead_us=500_000, grace_us=1_000_000)
EVERY_S = parse_schedule("@every 1s", "UTC", anchor_us=T0)
MINUTES = parse_schedule("* * * * *", "UTC")


def at(seconds: float) -> int:
    return T0 + round(seconds * US)


def definition(**changes) -> Definition:
    return Definition(name="x", action=CommandAction(argv=("true",)), **changes)


def due(cursor_us: int = T0, **changes) -> DueJob:
    changes = {"active": 0, **changes}
    return DueJob(id=1, version=1, project_id=1, next_slot_us=cursor_us, **changes)


def decide(now_s, job=None, schedule=EVERY_S, options=OPTIONS, **of_due) -> SlotPlan:
    """Plan once. `of_due` has the job's cursor, releases, and numbers of active or queued runs."""
    return plan(due(**of_due), job or definition(), schedule, at(now_s), options)


def held(begin_s: int, end_s: int, choice: str, **fields) -> Release:
    """Return the release of a hold. The slot at `end_s` itself isn't held."""
    return Release(from_us=at(begin_s), until_us=at(end_s), choice=choice, **fields)


def claims(made: SlotPlan) -> list[float]:
    return [(claim.slot_us - T0) / US for claim in made.decision.claims]


def triggers(made: SlotPlan) -> set[str]:
    return {claim.trigger for claim in made.decision.claims}


def unclaimed(made: SlotPlan) -> list[tuple[float, str, str]]:
    """Return the slot, the state and the reason of each row that isn't a claim."""
    rows = made.decision.unclaimed_slots
    return [((row.slot_us - T0) / US, row.state, row.reason) for row in rows]


def test_a_slot_inside_the_look_ahead_is_claimed_for_its_time():
    made = decide(-0.4)

    assert claims(made) == [0]
    assert made.decision.claims[0].due_us == at(0)
    assert made.decision.claims[0].trigger == "schedule"
    assert made.decision.next_slot_us == at(1)
    assert made.decision.cursor_us == at(0)


def test_a_job_without_a_schedule_loses_its_cursor():
    made = decide(0, schedule=None)

    assert made.decision.next_slot_us is None
    assert not made.decision.claims


def test_the_last_slot_leaves_no_cursor():
    once = parse_schedule("@every 1s", "UTC", anchor_us=T0, end_us=T0)

    assert decide(0, schedule=once).decision.next_slot_us is None


def test_a_decision_carries_what_it_was_made_on():
    changed = replace(due(), version=9, project_id=4)

    decision = plan(changed, definition(), EVERY_S, T0, OPTIONS).decision

    assert decision.job_id == 1
    assert decision.version == 9
    assert decision.project_id == 4


# --- late and held slots --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("misfire", "run", "missed"),
    [
        (Misfire(policy="skip"), [], [0, 1, 2, 3, 4, 5]),
        (Misfire(policy="latest"), [5], [0, 1, 2, 3, 4]),
        (Misfire(policy="all"), [0, 1, 2, 3, 4, 5], []),
        (Misfire(policy="all", max_catch_up=2), [4, 5], [0, 1, 2, 3]),
        (Misfire(policy="all", window_s=62.5), [4, 5], [0, 1, 2, 3]),  # it reaches back to 3.5
        (Misfire(policy="latest", window_s=1), [], [0, 1, 2, 3, 4, 5]),
        (Misfire(policy="all", max_catch_up=0), [], [0, 1, 2, 3, 4, 5]),
    ],
)
def test_misfire_policy_decides_on_late_slots(misfire, run, missed):
    until_5 = parse_schedule("@every 1s", "UTC", anchor_us=T0, end_us=at(5))

    made = decide(66, definition(misfire=misfire, overlap="allow"), until_5)

    assert claims(made) == run
    assert unclaimed(made) == [(slot, "missed", "misfire") for slot in missed]
    assert triggers(made) <= {"catch_up"}


@pytest.mark.parametrize(("text", "off_s"), [("@every 24h", 9 * HOUR), ("@every 168h", 6 * DAY)])
def test_by_default_a_job_whose_machine_was_off_runs_when_it_is_back(text, off_s):
    made = decide(off_s, schedule=parse_schedule(text, "UTC", anchor_us=T0))

    assert claims(made) == [0]


def test_by_default_a_frequent_job_runs_only_its_latest_missed_slot():
    made = decide(9 * HOUR + 300, schedule=parse_schedule("@every 10m", "UTC", anchor_us=T0))

    missed = sum(row.count for row in made.decision.unclaimed_slots)
    assert claims(made) == [9 * HOUR]
    assert missed == 9 * 6


def test_a_slot_inside_the_grace_is_not_late_and_supersedes_latest():
    made = decide(10.5, definition(misfire=Misfire(policy="latest"), overlap="allow"))

    assert claims(made) == [10, 11]
    assert unclaimed(made) == [(slot, "missed", "misfire") for slot in range(10)]
    assert triggers(made) == {"schedule"}


@pytest.mark.parametrize(
    ("choice", "run", "skipped"),
    [("skip", [5], [0, 1, 2, 3, 4]), ("once", [4, 5], [0, 1, 2, 3]), ("each", [*range(6)], [])],
)
def test_a_release_decides_what_was_held(choice, run, skipped):
    made = decide(5.2, definition(overlap="allow"), releases=(held(0, 5, choice),))

    assert claims(made) == run
    assert unclaimed(made) == [(slot, "skipped", "held") for slot in skipped]


@pytest.mark.parametrize(
    ("releases", "run", "skipped"),
    [
        # One hold after another: each choice is for what passed until then.
        ((held(0, 3, "each"), held(3, 6, "skip")), [0, 1, 2, 6], [3, 4, 5]),
        ((held(0, 3, "skip"), held(3, 6, "each")), [3, 4, 5, 6], [0, 1, 2]),
        ((held(0, 3, "once"), held(3, 6, "once")), [2, 5, 6], [0, 1, 3, 4]),
        # By default, a release also decides the undecided slots from before its hold.
        ((held(2, 3, "each"), held(5, 6, "skip")), [0, 1, 2, 6], [3, 4, 5]),
        # Released during another hold: nothing could run yet, so that one's release decides.
        ((held(0, 3, "skip"), held(2, 6, "each")), [0, 1, 2, 3, 4, 5, 6], []),
        ((held(2, 3, "skip"), held(0, 6, "each")), [0, 1, 2, 3, 4, 5, 6], []),
        ((held(0, 1, "each"), held(2, 4, "skip"), held(3, 6, "once")), [0, 5, 6], [1, 2, 3, 4]),
    ],
)
def test_each_release_decides_what_passed_until_the_job_could_run_again(releases, run, skipped):
    made = decide(6.2, definition(overlap="allow"), releases=releases)

    assert claims(made) == run
    assert unclaimed(made) == [(slot, "skipped", "held") for slot in skipped]


def test_slots_after_a_release_are_for_the_misfire_policy():
    job = definition(overlap="allow", misfire=Misfire(policy="skip"))

    made = decide(6.2, job, releases=(held(0, 3, "each"),))

    assert claims(made) == [0, 1, 2, 6]
    assert unclaimed(made) == [(slot, "missed", "misfire") for slot in (3, 4, 5)]


CATCHES_UP = definition(overlap="allow", misfire=Misfire(policy="all", max_catch_up=9))


def test_a_release_in_the_future_ends_at_the_time_to_which_the_clock_was_set_back():
    made = decide(6.2, CATCHES_UP, releases=(held(0, 1000, "skip", set_back_us=at(4)),))

    assert claims(made) == [4, 5, 6]


def test_a_release_keeps_its_end_once_a_clock_that_was_set_back_has_passed_it_again():
    made = decide(6.2, CATCHES_UP, releases=(held(0, 5, "skip", set_back_us=at(4)),))

    assert claims(made) == [5, 6]


# --- long backlogs: a pass decides at most 20,000 slots -------------------------------------------


def decide_backlog(now_s, job, **of_due) -> list[SlotPlan]:
    """Plan until the cursor has passed `now_s`, and return the plan of each pass."""
    passes, cursor_us = [], T0
    while cursor_us <= at(now_s):
        made = decide(now_s, job, cursor_us=cursor_us, **of_due)
        passes.append(made)
        cursor_us = made.decision.next_slot_us
    return passes


def all_claims(passes):
    return [slot for made in passes for slot in claims(made)]


def unclaimed_by_reason(passes):
    counts = Counter()
    for made in passes:
        for row in made.decision.unclaimed_slots:
            counts[row.reason] += row.count
    return counts


def test_of_a_long_backlog_each_release_decides_its_part():
    job = definition(overlap="allow", misfire=Misfire(policy="skip"))
    releases = (held(0, 10_000, "once"), held(10_000, 40_000, "skip"))

    passes = decide_backlog(50_000, job, releases=releases)

    # `once` runs the last slot of its hold. After the holds, only the last two slots aren't late.
    assert all_claims(passes) == [9_999, 49_999, 50_000]
    assert unclaimed_by_reason(passes) == {
        "held": 39_999,  # 0 to 39,999, except 9,999
        "misfire": 9_999,  # 40,000 to 49,998
    }


def test_a_release_of_each_runs_as_many_slots_of_a_long_backlog_as_fit_the_queue():
    held_slots = 20_600
    job = definition(overlap="allow", misfire=Misfire(max_catch_up=1))
    release = Release(from_us=T0, until_us=at(held_slots) - 1, choice="each")

    passes = decide_backlog(held_slots, job, releases=(release,))

    runs_by_trigger = Counter(claim.trigger for made in passes for claim in made.decision.claims)
    assert runs_by_trigger["catch_up"] == QUEUE_MAX
    assert unclaimed_by_reason(passes).total() == held_slots - QUEUE_MAX


def test_a_longer_backlog_takes_several_passes_and_ends():
    job = definition(misfire=Misfire(policy="skip"), overlap="allow")

    passes = decide_backlog(200_000, job)

    decided = len(all_claims(passes)) + unclaimed_by_reason(passes).total()
    assert decided == 200_001  # the slots 0 to 200,000
    assert len(passes) < 20


def decide_ten_thousand_minutes(options=OPTIONS):
    """Plan the minutes 1 to 10,000, which are late, and minute 10,001, which is due now."""
    job = definition(misfire=Misfire(policy="latest"))
    return decide(10_001 * 60, job, MINUTES, options, cursor_us=at(60))


def test_ten_thousand_missed_minutes_cost_little():
    assert cpu_cost(decide_ten_thousand_minutes) < 60  # about 0.2 s on a fast machine


def test_ten_thousand_missed_minutes_make_one_range():
    made = decide_ten_thousand_minutes()

    [row] = made.decision.unclaimed_slots
    assert row.slot_us == at(60)
    assert row.until_us == at(10_000 * 60)
    assert row.count == 10_000
    assert row.state == "missed"
    assert claims(made) == [10_001 * 60]


def test_without_ranges_each_missed_minute_gets_its_row():
    made = decide_ten_thousand_minutes(replace(OPTIONS, ranges=False))

    minutes = [slot / 60 for slot, _, _ in unclaimed(made)]
    assert minutes == list(range(1, 10_001))


# --- jobs that are busy ---------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("overlap", "runs", "state", "replaces"),
    [
        ("skip", {"active": 1}, "skipped", False),
        ("queue", {"active": 1}, "queued", False),
        ("queue", {"queued": 1}, "queued", False),
        ("replace", {"active": 1}, "queued", True),
    ],
)
def test_overlap_decides_when_the_job_is_busy(overlap, runs, state, replaces):
    made = decide(0, definition(overlap=overlap), **runs)

    [row] = made.decision.unclaimed_slots
    assert claims(made) == []
    assert row.slot_us == at(0)
    assert row.state == state
    assert made.replace is replaces


@pytest.mark.parametrize(
    ("job", "runs", "reason"),
    [
        ({"overlap": "queue"}, {"active": 1}, "overlap"),
        ({"overlap": "queue"}, {"active": 1, "queued": 3}, "overlap"),
        ({"overlap": "queue"}, {"queued": 1}, "queue"),
        ({"overlap": "replace"}, {"active": 1}, "overlap"),
        ({"limits": ("db",)}, {}, "limit"),
        ({"limits": ("db",), "overlap": "allow"}, {"active": 9, "queued": 9}, "limit"),
        ({"limits": ("db",), "overlap": "queue"}, {"active": 1}, "overlap"),
        ({"limits": ("db",), "overlap": "queue"}, {"queued": 1}, "queue"),
    ],
)
def test_a_slot_that_waits_says_for_what(job, runs, reason):
    made = decide(0, definition(**job), **runs)

    assert claims(made) == []
    assert unclaimed(made) == [(0, "queued", reason)]


def test_a_run_that_only_waits_for_a_shared_limit_replaces_nothing():
    job = definition(limits=("db",), overlap="replace", max_running=2)

    assert not decide(0, job, active=1).replace
    assert decide(0, job, active=2).replace
    assert decide(0, job, active=1, queued=1).replace


@pytest.mark.parametrize(
    ("job", "runs", "reason"),
    [
        ({"limits": ("db",)}, {"active": 1}, "overlap"),
        ({"limits": ("db",)}, {"queued": 1}, "backlog"),
        ({}, {"active": 1}, "overlap"),
        ({}, {"active": 1, "waiting": 1}, "backlog"),  # `waiting`: active, but not started
        ({"max_running": 2}, {"active": 2, "waiting": 1}, "overlap"),
    ],
)
def test_a_slot_is_skipped_as_overlap_if_a_run_has_started_and_else_as_backlog(job, runs, reason):
    made = decide(0, definition(**job), **runs)

    assert unclaimed(made) == [(0, "skipped", reason)]


RUNS_NOTHING = replace(OPTIONS, waits=Wait.NODE)


def test_a_node_that_runs_nothing_does_not_look_ahead():
    made = decide(-0.1, options=RUNS_NOTHING)

    assert made.decision is None
    assert made.wait_until_us == at(0)


def test_a_node_that_runs_nothing_queues_a_slot_at_its_time():
    made = decide(0, options=RUNS_NOTHING)

    assert claims(made) == []
    assert unclaimed(made) == [(0, "queued", "worker")]
    assert made.decision.next_slot_us == at(1)


@pytest.mark.parametrize(
    ("job", "runs", "state", "reason"),
    [
        ({}, {"active": 1}, "skipped", "overlap"),
        ({}, {"queued": 1}, "skipped", "backlog"),
        ({"max_running": 2}, {"active": 1}, "queued", "worker"),
        ({"max_running": 2}, {"active": 1, "queued": 1}, "skipped", "overlap"),
        ({"overlap": "allow"}, {"active": 9, "queued": 9}, "queued", "worker"),
        ({"overlap": "queue"}, {"active": 1}, "queued", "overlap"),
        ({"limits": ("db",)}, {}, "queued", "limit"),
    ],
)
def test_a_node_that_runs_nothing_still_applies_overlap(job, runs, state, reason):
    made = decide(0, definition(**job), options=RUNS_NOTHING, **runs)

    assert unclaimed(made) == [(0, state, reason)]


def test_overlap_allow_never_waits():
    made = decide(0, definition(overlap="allow"), active=99)

    assert claims(made) == [0]


def test_max_running_bounds_the_claims_and_is_handed_to_the_store():
    made = decide(0.9, definition(max_running=2), active=1)

    assert claims(made) == [0]  # slot 1 is inside the look-ahead too
    assert made.decision.claims[0].max_active == 2
    assert made.wait_until_us == at(1)
    assert made.decision.next_slot_us == at(1)


def test_a_busy_job_is_not_decided_before_the_slots_time():
    made = decide(-0.3, active=1)

    assert made.decision is None
    assert made.wait_until_us == at(0)


def test_catch_up_runs_wait_in_the_queue_even_if_overlap_skips():
    made = decide(5.9, definition(misfire=Misfire(policy="all", window_s=3600)), active=1)

    states = {slot: state for slot, state, _ in unclaimed(made)}
    assert states == {0: "queued", 1: "queued", 2: "queued", 3: "queued", 4: "queued", 5: "skipped"}


def test_a_full_queue_skips():
    made = decide(0, definition(overlap="queue"), active=1, queued=QUEUE_MAX)

    assert unclaimed(made) == [(0, "skipped", "queue_full")]


# --- the due slots of a job that is being disabled ------------------------------------------------


def test_undecided_slots_are_skipped_up_to_now():
    slots = due_slots(cursor_us=at(60), schedule=MINUTES, now_us=at(180), ranges=True)

    rows = skipped_slots(slots, "disabled", ranges=True)

    shown = [(row.slot_us, row.state, row.reason) for row in rows]
    assert shown == [(at(second), "skipped", "disabled") for second in (60, 120, 180)]


def test_no_slot_is_due_before_the_cursor_or_without_a_cursor_or_a_schedule():
    assert due_slots(cursor_us=at(60), schedule=MINUTES, now_us=at(60) - 1, ranges=True) == []
    assert due_slots(cursor_us=None, schedule=MINUTES, now_us=at(180), ranges=True) == []
    assert due_slots(cursor_us=at(60), schedule=None, now_us=at(180), ranges=True) == []


def test_many_undecided_slots_are_skipped_as_one_range():
    slots = due_slots(T0, EVERY_S, at(50_000), ranges=True)

    [row] = skipped_slots(slots, "disabled", ranges=True)

    assert row.count == 50_001


@pytest.mark.parametrize(("now_s", "ranges"), [(2_000_000, True), (50_000, False)])
def test_over_a_million_undecided_slots_are_refused_or_over_20_000_without_ranges(now_s, ranges):
    with pytest.raises(LimitError, match="undecided"):
        due_slots(T0, EVERY_S, at(now_s), ranges=ranges)


# --- random situations ----------------------------------------------------------------------------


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
    horizon = now + OPTIONS.look_ahead_us
    slots = [job_due.next_slot_us, *schedule.slots_us(job_due.next_slot_us, 10_000, horizon)]

    made = plan(job_due, job, schedule, now, OPTIONS)

    # The planner may only decide nothing if it waits for a first slot in the future.
    if made.decision is None:
        assert made.wait_until_us == slots[0]
        assert slots[0] > now
        return

    # Each unclaimed row counts the slots that it covers, and the rows are in order.
    decided = [claim.slot_us for claim in made.decision.claims]
    for row in made.decision.unclaimed_slots:
        covered = [slot for slot in slots if row.slot_us <= slot <= (row.until_us or row.slot_us)]
        assert len(covered) == row.count
        decided += covered
    row_slots = [row.slot_us for row in made.decision.unclaimed_slots]
    assert row_slots == sorted(row_slots)

    # Each slot before the new cursor is decided exactly once.
    cursor = made.decision.next_slot_us
    before_cursor = [slot for slot in slots if cursor is None or slot < cursor]
    assert sorted(decided) == before_cursor
    assert len(decided) == len(set(decided))

    # Only future slots are left, and the cursor is the first undecided slot.
    left = slots[len(before_cursor) :]
    left_although_due = [slot for slot in left if slot <= now]
    first_undecided = left[0] if left else schedule.next_us(slots[-1])
    assert left_although_due == []
    assert cursor == first_undecided

    # The claims respect `max_running`.
    if job.overlap != "allow":
        room = max(job.max_running - job_due.active, 0)
        assert len(made.decision.claims) <= room


@given(situations())
def test_the_same_situation_gives_the_same_plan(situation):
    assert plan(*situation, OPTIONS) == plan(*situation, OPTIONS)


# --- a time zone's rules change, which we imitate by changing from UTC+6 to another zone ----------

OLD_ZONE = "Etc/GMT-6"
STORED_SLOT = at(19 * HOUR)  # 2027-01-16 09:00 in the old zone
END = at(2 * DAY)
AT_NINE = ["0 9 * * *", "0,30 9 * * *", "0 9,10 * * *", "@at 2027-01-16T09:00"]


def runs_from_the_stored_slot(schedule):
    cursor_us, runs = STORED_SLOT, []
    while cursor_us and cursor_us < END:
        decision = plan(due(cursor_us), definition(), schedule, cursor_us, OPTIONS).decision
        runs += [claim.slot_us for claim in decision.claims]
        cursor_us = decision.next_slot_us
    return runs


@pytest.mark.parametrize("text", AT_NINE)
@pytest.mark.parametrize("new_zone", ["Etc/GMT-4", "Etc/GMT-5", "Asia/Kolkata"])
def test_new_rules_of_a_zone_run_nothing_twice(text, new_zone):
    """The stored slot has moved later, so it runs only at its new time."""
    schedule = parse_schedule(text, new_zone)

    runs = runs_from_the_stored_slot(schedule)

    assert STORED_SLOT not in runs
    assert runs == schedule.slots_us(T0, limit=10, until_us=END)


@pytest.mark.parametrize("text", AT_NINE)
@pytest.mark.parametrize("new_zone", ["Etc/GMT-7", "Etc/GMT-8"])
def test_slots_that_new_zone_rules_move_earlier_run_once_at_the_stored_time(text, new_zone):
    schedule = parse_schedule(text, new_zone)
    later_slots = schedule.slots_us(STORED_SLOT, limit=10, until_us=END)

    assert runs_from_the_stored_slot(schedule) == [STORED_SLOT, *later_slots]


@pytest.mark.parametrize("new_zone", ["Etc/GMT-5", "Etc/GMT-7"])
def test_two_nodes_whose_zone_rules_differ_by_an_hour_run_a_daily_job_once(new_zone):
    old_rules = parse_schedule("0 9 * * *", OLD_ZONE)
    new_rules = parse_schedule("0 9 * * *", new_zone)
    day_us = DAY * US
    midnight_us = T0 - T0 % day_us  # in UTC, the slots are between 02:00 and 04:00
    end_us = midnight_us + 4 * day_us

    # Either node may make any decision, so try every order in which they can take turns.
    for first, *turns in itertools.product((old_rules, new_rules), repeat=9):
        now_us = cursor_us = first.next_us(midnight_us)
        days_with_a_run = []
        for schedule in turns:
            if cursor_us >= end_us:
                break
            now_us = max(now_us, cursor_us)
            decision = plan(due(cursor_us), definition(), schedule, now_us, OPTIONS).decision
            days_with_a_run += [(run.slot_us - midnight_us) // day_us for run in decision.claims]
            cursor_us = decision.next_slot_us

        assert days_with_a_run == [0, 1, 2, 3]
