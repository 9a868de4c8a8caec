"""An alert about a late run says in plain words that it hasn't started."""

from zoneinfo import ZoneInfo

from everbell.domain.alerts.alerts import AlertEvent
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.run import Run, RunKey
from everbell.executors.notify.message import one_event
from everbell.executors.notify.report import Report

AT_US = 1_763_712_000_000_000


def test_a_claimed_run_has_no_result_yet():
    key = RunKey(AT_US, 1)
    run = Run(key, 1, 1, "claimed", trigger="catch_up")
    event = AlertEvent("late", key.id, key.job_id, "dump", AT_US, 0)
    definition = Definition(name="dump", action=CommandAction(argv=("true",)))

    message = one_event(Report(event, run, definition), "", ZoneInfo("UTC"))

    assert ("Result", "not started yet") in message.facts
