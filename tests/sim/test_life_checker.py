"""The checker of lives accepts a record that keeps the promises, and finds each one it breaks.

No node runs here: each test writes by hand the record of ten days of a monthly job on one node.
The job's only slot in those days is on Wednesday, 2027-03-24, at 09:00 UTC. The times in the tests
are seconds since that slot. A run takes one second, and succeeds unless a test says otherwise.
"""

import pytest

from support.life.checker import check
from support.life.checker.calendar import calendar_of, occurrences
from support.life.checker.delivery import EDITED_ALERT, STEADY_URL
from support.life.checker.record import (
    DAY,
    Call,
    Edit,
    Gap,
    History,
    Hold,
    Job,
    Look,
    Mark,
    Message,
    Notice,
    Phase,
    Process,
    Record,
    Row,
    Seen,
    User,
    Version,
    seconds,
    shown,
)

HOUR = 3600
LATER = 900
"""By this time, a failure or a stall from the first minute must be listed and reported."""
BEGIN = seconds("2027-03-20T00:00Z")
SLOT = seconds("2027-03-24T09:00Z")
HOLIDAY = ["2027-03-24"]
SCHEDULED_RUN = f"1-{SLOT:.0f}000000"
MANUAL_RUN = f"1-{SLOT + 60:.0f}000000"

ROOT = User("root")
OPERATOR = User("ola", level=0)  # may not run commands
# The checker follows where these markers appear.
ROOTS_TEXT = "zq1x"
HIDDEN_VALUE = "zq2x"
OPERATORS_TEXT = "zq3x"
SECRET = "zq4x"

ACTION = {"kind": "command", "argv": [ROOTS_TEXT], "env": {"KEY": HIDDEN_VALUE}}
BODY = {
    **dict.fromkeys(("override", "start_at", "end_at", "check", "needs", "data")),
    **{name: [] for name in ("exclude", "then", "limits")},
    "name": "pay",
    "project": "shop",
    "project_id": 1,
    "version": 1,
    "enabled": True,
    "action": ACTION,
    "schedule": "0 9 24 * *",
    "timezone": "UTC",
    "on_day_off": "next",
    "run_on": "",
    "misfire": {"policy": "latest", "window": 7 * DAY, "max_catch_up": 100},
}


class Life:
    """A record that begins with only the job and its node. Most methods add events to it."""

    def __init__(self):
        self.job = Job(1, [Version(BEGIN, BODY, ROOT)])
        self.record = Record(BEGIN + 10 * DAY, {1: self.job})
        self.record.processes.append(Process("n", (), is_agent=False, begin=BEGIN))
        self.record.marks |= {
            ROOTS_TEXT: Mark("text", ROOT, "shop"),
            HIDDEN_VALUE: Mark("hidden", ROOT, "shop"),
            OPERATORS_TEXT: Mark("text", OPERATOR, "shop"),
            SECRET: Mark("secret", ROOT, "shop"),
        }

    def violations(self):
        """Return the kinds of broken promises that the checker finds."""
        found = check(self.record)
        print(*found, sep="\n")
        return {violation.kind for violation in found}

    def run(self, state="succeeded", *, slot=0, delay=0, took=1, reason="", trigger="schedule"):
        """Add a run that appears ``delay`` seconds after its slot."""
        slot += SLOT
        at = slot + delay
        key = f"1-{slot:.0f}000000"
        phases = [Phase(at, state, reason=reason)]
        if state not in {"missed", "skipped", "queued"}:
            phases = [Phase(at, "running", at, at), Phase(at + took, state, at, at, at + took)]
            self.job.calls.append(Call(at, key, 1, ACTION, frozenset({ROOTS_TEXT, HIDDEN_VALUE})))
        self.job.rows[key] = Row(key, slot, slot, trigger, phases)

    def manual_run(self, state="succeeded", *, at):
        self.run(state, slot=at, trigger="manual")

    def edit(self, *, at, **fields):
        body = self.job.body | fields | {"version": len(self.job.versions) + 1}
        self.job.versions.append(Version(SLOT + at, body, ROOT))

    def hold(self, *, until, then):
        """Hold the job from just before its slot. ``then`` says what happens to held slots."""
        self.record.holds[1] = Hold("job", 1, SLOT - 9, SLOT + until, then, SLOT + until)

    def alert(self, event, *, at):
        self.job.messages.append(Message(SLOT + at, event, SCHEDULED_RUN))

    def status(self, *, at, problem, since=1):
        """Let `status` list the job with a problem, or with None. It counts no failed work."""
        listed = {1: (problem, SLOT + since)} if problem else {}
        self.record.looks.append(Look(SLOT + at, {"status": listed}, {}))

    def run_fails_with_alert(self):
        self.run("failed")
        self.alert("failure", at=1)

    def run_hangs_with_alert(self):
        """Add a run that takes five days, and the alert about it after one day."""
        self.run(took=5 * DAY)
        self.manual_run(at=DAY - 60)
        self.alert("missed", at=DAY)

    def run_with_second_call(self, *, attempt=2, action=ACTION, text=ROOTS_TEXT):
        self.run()
        self.job.calls.append(Call(SLOT + 9, SCHEDULED_RUN, attempt, action, frozenset({text})))

    def resend_work(self, *, first_result, work_id=MANUAL_RUN):
        """Add the run, a manual run with input at 60, and a retry of that work at 99."""
        self.run()
        self.manual_run(first_result, at=60)
        self.job.rows[MANUAL_RUN].has_input = True
        key = f"{MANUAL_RUN}-r1m"
        at = SLOT + 99
        phases = [Phase(at, "running", at, at), Phase(at + 1, "succeeded", at, at, at + 1)]
        self.job.rows[key] = Row(
            key, SLOT + 60, SLOT + 60, "retry", phases, retried=MANUAL_RUN, is_resent=True
        )
        self.job.calls.append(Call(at, key, 1, ACTION, frozenset(), work=work_id))

    def page(self, *, arrives_at, quiet_hours="", address_refused_from=None):
        """Add the run, and a problem at 0 that a second alert must send to its address."""
        self.run()
        action = {"kind": "notify", "per_hour": 30, "quiet": quiet_hours}
        body = BODY | {"name": EDITED_ALERT, "action": action, "schedule": None}
        self.record.jobs[2] = Job(2, [Version(BEGIN, body, ROOT)])
        self.record.addresses.append("ann@example.com")
        self.record.notices.append(Notice(SLOT, STEADY_URL, "pay", "failed"))
        for at in arrives_at:
            self.record.notices.append(Notice(SLOT + at, "ann@example.com", "pay", "failed"))
        if address_refused_from is not None:
            self.record.gaps.append(Gap("ann@example.com", "settings", SLOT + address_refused_from))

    def root_edits_timezone(self, *, author_in_history="root", field_in_history="timezone"):
        self.run()
        self.edit(at=DAY, timezone="Europe/Berlin")
        fields = [{"field": field_in_history}]
        entry = {"version": 2, "enabled": True, "who": author_in_history, "fields": fields}
        self.record.histories.append(History(SLOT + 2 * DAY, 1, [entry]))

    def api_shows(self, marker, *, to):
        self.run()
        self.record.seen.append(Seen(SLOT, to, "GET /jobs", frozenset({marker})))


@pytest.fixture
def life():
    return Life()


# --- each occurrence runs once --------------------------------------------------------------------


def test_a_run_on_time_is_accepted(life):
    life.run()
    life.status(at=LATER, problem=None)

    assert life.violations() == set()


def test_a_slot_without_a_run_is_found(life):
    assert life.violations() == {"occurrence dropped"}


def test_a_run_for_a_time_outside_the_schedule_is_found(life):
    life.run()
    life.run(slot=HOUR)

    assert life.violations() == {"slot in no calendar"}


@pytest.mark.parametrize(("delay", "violation"), [(-5, "started early"), (60, "decided late")])
def test_a_run_that_is_not_on_time_is_found(life, delay, violation):
    life.run(delay=delay)

    assert life.violations() == {violation}


def test_a_new_holiday_may_move_the_run_to_the_next_day(life):
    life.edit(at=-60, exclude=HOLIDAY)
    life.run(slot=DAY)

    assert life.violations() == set()


def test_a_holiday_that_is_added_after_the_run_needs_no_second_run(life):
    life.run()
    life.edit(at=60, exclude=HOLIDAY)

    assert life.violations() == set()


def test_a_second_run_for_a_holiday_that_is_added_after_the_first_is_found(life):
    life.run()
    life.edit(at=60, exclude=HOLIDAY)
    life.run(slot=DAY)

    assert life.violations() == {"occurrence doubled"}


def test_a_slot_that_an_edit_moves_into_the_past_may_run_at_its_old_time(life):
    life.edit(at=-60, on_day_off="previous", exclude=HOLIDAY)
    life.run()

    assert life.violations() == set()


def test_a_slot_that_an_edit_moves_into_the_past_must_still_run(life):
    life.edit(at=-60, on_day_off="previous", exclude=HOLIDAY)

    assert life.violations() == {"occurrence dropped"}


def test_a_schedule_with_another_day_may_run_again_in_the_same_month(life):
    life.run()
    life.edit(at=60, schedule="0 9 26 * *")
    life.run(slot=2 * DAY)

    assert life.violations() == set()


def test_a_job_that_is_disabled_at_its_slot_needs_no_run(life):
    life.edit(at=-60, enabled=False)
    life.edit(at=60, enabled=True)

    assert life.violations() == set()


def test_a_held_slot_may_run_at_the_release_and_is_no_problem_meanwhile(life):
    life.hold(until=DAY, then="once")
    life.status(at=LATER, problem=None)
    life.run(delay=DAY)

    assert life.violations() == set()


@pytest.mark.parametrize(("then", "violations"), [("skip", set()), ("once", {"skipped as held"})])
def test_a_held_slot_may_be_skipped_only_if_the_release_says_so(life, then, violations):
    life.hold(until=99, then=then)
    life.run("skipped", delay=99, reason="held")

    assert life.violations() == violations


def test_a_held_slot_that_is_dropped_by_an_edit_without_a_new_schedule_is_found(life):
    life.hold(until=99 * DAY, then="")
    life.edit(at=60)
    life.run("skipped", delay=60, reason="rescheduled")

    assert life.violations() == {"due slot dropped by an edit"}


@pytest.mark.parametrize(
    ("state", "reason", "violation"),
    [
        pytest.param("skipped", "by_hand", "skipped as by_hand", id="no user skipped it"),
        pytest.param("skipped", "overlap", "skipped as overlap", id="no other run was active"),
        pytest.param("missed", "", "missed against its policy", id="the latest slot must run"),
    ],
)
def test_a_slot_that_does_not_run_without_a_true_reason_is_found(life, state, reason, violation):
    life.run(state, reason=reason)

    assert life.violations() == {violation}


@pytest.mark.parametrize(("attempt", "violations"), [(2, set()), (1, {"attempt repeated"})])
def test_a_second_call_must_be_a_new_attempt(life, attempt, violations):
    life.run_with_second_call(attempt=attempt)

    assert life.violations() == violations


# --- `status` and alerts tell the truth -----------------------------------------------------------


def test_a_failure_that_is_listed_and_reported_until_it_recovers_is_accepted(life):
    life.run_fails_with_alert()
    life.status(at=LATER, problem="failed")
    life.manual_run(at=DAY)
    life.alert("recovered", at=DAY + 1)

    assert life.violations() == set()


@pytest.mark.parametrize(
    ("problem", "violation"), [(None, "failure not listed"), ("lost", "wrong cause")]
)
def test_status_must_list_a_failure_as_failed(life, problem, violation):
    life.run_fails_with_alert()
    life.status(at=LATER, problem=problem)

    assert life.violations() == {violation}


def test_status_must_date_a_series_of_failures_from_the_first(life):
    life.run_fails_with_alert()
    life.manual_run("failed", at=60)
    life.status(at=LATER, problem="failed", since=61)

    assert life.violations() == {"failure began earlier"}


@pytest.mark.parametrize(
    ("problem", "violations"), [("hanging", set()), (None, {"stall not listed"})]
)
def test_status_must_list_a_hanging_run(life, problem, violations):
    life.run_hangs_with_alert()
    life.status(at=2 * DAY, problem=problem)

    assert life.violations() == violations


def test_status_must_not_date_a_hanging_run_too_late(life):
    life.run_hangs_with_alert()
    life.status(at=3 * DAY, problem="hanging", since=2 * DAY)

    assert life.violations() == {"stall began earlier"}


def test_status_must_not_list_a_healthy_job(life):
    life.run()
    life.status(at=LATER, problem="failed")

    assert life.violations() == {"healthy job listed"}


def test_a_failure_without_an_alert_is_found(life):
    life.run("failed")
    life.status(at=LATER, problem="failed")

    assert life.violations() == {"stopped in silence"}


def test_a_run_that_stays_queued_without_an_alert_is_found(life):
    life.run()
    life.manual_run("queued", at=60)
    life.status(at=LATER, problem="waiting", since=60)

    assert life.violations() == {"stopped in silence"}


def test_a_run_that_is_cancelled_without_a_user_or_an_alert_is_found(life):
    life.run()
    life.manual_run("cancelled", at=60)

    assert life.violations() == {"run killed in silence"}


def test_a_success_after_a_failure_must_be_reported_as_a_recovery(life):
    life.run_fails_with_alert()
    life.manual_run(at=60)
    life.status(at=LATER, problem=None)

    assert life.violations() == {"no recovery"}


def test_a_recovery_without_a_success_is_found(life):
    life.run_fails_with_alert()
    life.alert("recovered", at=LATER)

    assert life.violations() == {"false recovery"}


def test_a_recovery_without_an_earlier_alert_is_found(life):
    life.run()
    life.alert("recovered", at=1)

    assert life.violations() == {"recovery without an alert"}


def test_a_second_alert_for_the_same_series_of_failures_is_found(life):
    life.run_fails_with_alert()
    life.manual_run("failed", at=60)
    life.alert("failure", at=61)

    assert life.violations() == {"reported twice"}


def test_a_held_slot_must_not_be_reported_as_missed(life):
    life.hold(until=DAY, then="once")
    life.alert("missed", at=LATER)
    life.run(delay=DAY)

    assert life.violations() == {"false alarm"}


def test_a_run_that_only_waited_for_a_hold_must_not_be_reported_as_late(life):
    life.hold(until=420, then="once")  # without a hold, a delay of 300 s is late
    life.run(delay=420)
    life.alert("late", at=421)

    assert life.violations() == {"false `late`"}


# --- each problem reaches each address once -------------------------------------------------------


def test_a_message_may_wait_for_the_end_of_quiet_hours(life):
    life.page(arrives_at=[2 * HOUR], quiet_hours="08:00-11:00")

    assert life.violations() == set()


def test_an_address_that_is_refused_needs_no_message(life):
    life.page(arrives_at=[], address_refused_from=-60)

    assert life.violations() == set()


def test_an_address_that_is_refused_only_a_day_later_needs_its_message(life):
    life.page(arrives_at=[], address_refused_from=DAY)

    assert life.violations() == {"problem didn't reach an address"}


@pytest.mark.parametrize(
    ("arrives_at", "violation"),
    [
        pytest.param([], "problem didn't reach an address", id="never"),
        pytest.param([2 * HOUR], "problem didn't reach an address", id="too late"),
        pytest.param([1, HOUR], "problem reached an address twice", id="twice"),
    ],
)
def test_a_message_must_arrive_once_and_soon(life, arrives_at, violation):
    life.page(arrives_at=arrives_at)

    assert life.violations() == {violation}


# --- failed work ----------------------------------------------------------------------------------


def test_failed_work_may_be_sent_again(life):
    life.resend_work(first_result="failed")
    life.status(at=LATER, problem=None)

    assert life.violations() == set()


def test_successful_work_must_not_be_sent_again(life):
    life.resend_work(first_result="succeeded")

    assert life.violations() == {"work sent twice"}


def test_work_that_is_sent_again_must_keep_its_id(life):
    life.resend_work(first_result="failed", work_id="")

    assert life.violations() == {"wrong id of the work"}


def test_status_must_count_failed_work_until_it_is_retried(life):
    life.resend_work(first_result="failed")
    life.status(at=80, problem="failed")  # between the failure and its retry

    assert life.violations() == {"failed work miscounted"}


# --- edits and rights -----------------------------------------------------------------------------


def test_a_true_history_is_accepted(life):
    life.root_edits_timezone()

    assert life.violations() == set()


def test_a_history_with_the_wrong_author_is_found(life):
    life.root_edits_timezone(author_in_history="ola")

    assert life.violations() == {"history names the wrong author"}


def test_a_history_with_the_wrong_field_is_found(life):
    life.root_edits_timezone(field_in_history="schedule")

    assert life.violations() == {"history shows another change"}


def test_an_acknowledged_edit_without_a_new_version_is_found(life):
    life.run()
    life.record.edits.append(Edit(at=SLOT, job=1, request="PUT", fields={"name": "x"}))

    assert life.violations() == {"edit not stored"}


def test_a_call_with_another_action_than_the_jobs_is_found(life):
    life.run_with_second_call(action={"kind": "command", "argv": []})

    assert life.violations() == {"target received another action"}


def test_an_operators_text_must_not_reach_a_command(life):
    life.run_with_second_call(text=OPERATORS_TEXT)

    assert life.violations() == {"text reached a stronger command"}


def test_an_operator_may_see_the_text_of_a_command(life):
    life.api_shows(ROOTS_TEXT, to=OPERATOR)

    assert life.violations() == set()


@pytest.mark.parametrize(
    ("marker", "user", "violation"),
    [
        (HIDDEN_VALUE, OPERATOR, "hidden value shown"),
        (SECRET, ROOT, "secret shown"),
        (ROOTS_TEXT, User("tom", level=1, project="other"), "other project shown"),
    ],
)
def test_a_value_that_a_user_may_not_see_is_found(life, marker, user, violation):
    life.api_shows(marker, to=user)

    assert life.violations() == {violation}


# --- the checker's own calendar -------------------------------------------------------------------


@pytest.mark.parametrize(
    ("fields", "expected_utc"),
    [
        # The 27th is a Saturday, so the slot moves to Monday. By then, Berlin has summer time.
        ({"schedule": "0 9 27 * *"}, "Mon 03-29 09:00:00"),
        ({"schedule": "0 9 27 * *", "timezone": "Europe/Berlin"}, "Mon 03-29 07:00:00"),
        (
            {"schedule": "0 9 1 4 *", "on_day_off": "previous", "exclude": ["2027-04-01"]},
            "Wed 03-31 09:00:00",
        ),
        ({"schedule": "0 9 L * *"}, "Wed 03-31 09:00:00"),
        ({"schedule": "0 9 * * 3", "on_day_off": None, "exclude": HOLIDAY}, "Wed 03-31 09:00:00"),
        ({"schedule": "the 3rd working day of the month at 9:00"}, "Mon 04-05 09:00:00"),
        ({"schedule": "*/5 * * * *"}, "Sat 03-20 00:05:00"),
    ],
)
def test_the_checker_finds_the_first_slot_after_the_start_of_march_20(fields, expected_utc):
    calendar = calendar_of(BODY | fields)

    slots = occurrences(calendar, BEGIN, BEGIN + 20 * DAY).values()

    first_slot = min(slot for slot in slots if slot > BEGIN)
    assert shown(first_slot) == expected_utc
