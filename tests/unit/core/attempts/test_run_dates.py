"""The dates that a Python function receives."""

from datetime import UTC, date, datetime

from everbell import Everbell, context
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
