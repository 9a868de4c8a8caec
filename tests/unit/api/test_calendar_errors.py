"""A wrong field of a job's calendar gives one error, which says what to write."""

import pytest

from everbell.domain.errors import ValidationError
from everbell.shapes.job import to_draft

JOB = {"name": "pay", "action": {"kind": "command", "argv": ["true"]}}


@pytest.mark.parametrize(
    ("schedule", "field", "value", "hint"),
    [
        ("0 9 25 * *", "on_day_off", "PREVIOUS", "one of next, previous"),
        ("every 2 weeks on Monday at 09:00", "start_at", "15.03.2027", "20"),
    ],
)
def test_one_mistake_is_one_problem(schedule, field, value, hint):
    with pytest.raises(ValidationError) as caught:
        to_draft(JOB | {"schedule": schedule, field: value})
    [problem] = caught.value.problems
    assert problem.pointer == f"/{field}"
    assert hint in problem.hint
