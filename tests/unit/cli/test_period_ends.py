"""How commands read a time of day that ends a period, at 09:00."""

from datetime import UTC, datetime, timedelta
from unittest.mock import Mock

import pytest

from everbell.cli import values
from everbell.cli.ledger.verify import verify
from everbell.cli.runs import report, run
from everbell.cli.work import failed


@pytest.fixture
def today(monkeypatch):
    """Stop the clock of options at 09:00, on a day that is recent enough for a backfill."""
    morning = datetime.now(UTC).replace(hour=9, minute=0) - timedelta(days=1)
    clock = Mock()
    clock.now_us.return_value = int(morning.timestamp()) * 1_000_000
    monkeypatch.setattr(values, "SystemClock", lambda: clock)
    monkeypatch.setattr(values, "local_zone", lambda: "UTC")
    return morning.date()


@pytest.mark.parametrize("start", ["yesterday", "today"])
def test_verify_includes_today(today, start):
    context = verify.make_context("verify", ["--from", start, "--to", "23:59"])
    assert context.params["to"] == f"{today}T23:59:00+00:00"


@pytest.mark.parametrize("command", [run.list_, failed.list_, report.report])
def test_a_list_includes_today(today, command):
    context = command.make_context("list", ["--until", "23:59"])
    assert context.params["to"] == f"{today}T23:59:00+00:00"


@pytest.mark.parametrize("command", [run.list_, failed.list_, report.report])
def test_two_times_of_day_belong_together_even_if_the_end_is_typed_first(today, command):
    context = command.make_context("list", ["--until", "23:00", "--since", "22:00"])
    assert context.params["to"] == f"{today - timedelta(days=1)}T23:00:00+00:00"


@pytest.mark.usefixtures("today")
@pytest.mark.parametrize(
    "command",
    [
        "backfill nightly --dry-run --from 3d --to",
        "failed retry --dry-run --until",
        "failed dismiss --dry-run --until",
        "job delete-finished --before",
    ],
)
def test_a_change_says_when_it_leaves_out_today(cli, command):
    assert cli("job", "create", "nightly", "--cron", "0 2 * * *", "--", "true") == 0
    assert cli(*command.split(), "23:59") == 0
    assert "`23:59` was read as yesterday's" in cli.err
    assert cli(*command.split(), "08:00") == 0
    assert "yesterday's" not in cli.err
