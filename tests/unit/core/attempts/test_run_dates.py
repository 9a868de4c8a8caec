"""The dates that a Python function receives, and those that an older agent would lack."""

from datetime import UTC, date, datetime

from everbell import Everbell, context
from everbell.domain.cluster.formats import OLDEST_NODE_FORMAT, new_for_agent
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.date_variables import with_date_variables
from everbell.domain.jobs.definition import Definition
from everbell.testing.kit import freeze


def test_a_function_gets_the_local_dates_of_its_slot():
    app = Everbell("shop")
    seen = []

    @app.job("0 6 * * *", timezone="Pacific/Auckland")
    def export():
        seen.append(context())

    with freeze(app, "2026-01-01T00:00:00Z") as time:
        time.advance(days=1)

    [run] = seen
    assert run.slot == datetime(2026, 1, 1, 17, tzinfo=UTC)
    assert run.date == date(2026, 1, 2)
    assert run.day_before == date(2026, 1, 1)
    assert run.previous_slot == datetime(2025, 12, 31, 17, tzinfo=UTC)


def test_an_agent_of_the_previous_release_gets_no_job_that_names_a_date():
    action = CommandAction(argv=("printenv", "EVERBELL_DATE"))
    job = with_date_variables(Definition(name="export", action=action), None)

    assert new_for_agent(job, OLDEST_NODE_FORMAT) == "the variable `EVERBELL_DATE`"
