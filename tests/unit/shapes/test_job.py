"""What a patch keeps of a job, and which problems an invalid job has."""

import pytest

from everbell.domain.errors import ValidationError
from everbell.domain.run_input import RunInput, input_problems
from everbell.shapes.job import Fallbacks, patched, to_draft
from support.callers.job_values import REQUIRED, smallest_job

FALLBACKS = Fallbacks(zone="UTC", retry_max=3)


def draft_of(kind, **action_fields):
    job = smallest_job(kind)
    draft, _ = to_draft(job | {"action": job["action"] | action_fields})
    return draft


def problems_of(**fields):
    with pytest.raises(ValidationError) as raised:
        to_draft(smallest_job("command") | fields)
    return raised.value.problems


@pytest.mark.parametrize(
    ("old", "new", "expected"), [("notify", "command", 3), ("command", "notify", 100)]
)
def test_a_first_retry_gets_the_number_of_the_new_kind(old, new, expected):
    patch = {"action": smallest_job(new)["action"], "retry": {"delay": 5}}
    assert patched(draft_of(old), patch, FALLBACKS)["retry"]["max"] == expected


def test_problems_of_durations_types_times_and_the_schedule_come_together():
    problems = problems_of(timeout="x", jitter="y", max_running=0, start_at="z", schedule="bad")
    pointers = [problem.pointer for problem in problems]
    assert pointers == ["/timeout", "/jitter", "/max_running", "/start_at", "/schedule"]


def test_an_unreadable_schedule_is_not_reported_as_missing():
    [problem] = problems_of(schedule=5, needs={"jobs": ["a"]}, on_day_off="next")
    assert problem.pointer == "/schedule"


def test_deep_lists_in_place_of_a_table_are_refused():
    nested = []
    for _ in range(700):
        nested = [nested]
    [problem] = problems_of(retry=nested)
    assert problem.pointer == "/retry"


def test_the_hint_for_an_unknown_kind_names_every_kind():
    [problem] = problems_of(action={"kind": "extern"})
    assert [kind for kind in REQUIRED if kind not in problem.hint] == []


def test_a_number_as_argument_of_a_shell_line_is_refused():
    definition = draft_of("command", argv=["sh", "-c", 'backup "$@"', "sh"]).definition
    [problem] = input_problems(definition, RunInput(args=("full", 7)))
    assert problem.pointer == "/args/1"
    assert problem.message == "is not a string"
