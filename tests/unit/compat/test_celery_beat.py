"""Periodic tasks of django-celery-beat."""

from datetime import UTC, datetime

import pytest

from everbell.compat.both_days import NotImported
from everbell.compat.celery_beat import call, job_body, routing

NOW = datetime(2027, 1, 1, tzinfo=UTC)
EMPTY = dict.fromkeys(
    ["every", "minute", "clocked_time", "event", "start_time", "expires", "expire_seconds"]
)
TASK = {**EMPTY, "name": "report", "description": "", "enabled": True, "one_off": False}
TASK["total_run_count"] = 0
CRONTAB = {
    "minute": "30",
    "hour": "7",
    "day_of_month": "*",
    "month_of_year": "*",
    "day_of_week": "*",
    "timezone": "Europe/Paris",
}


def body(**row):
    return job_body({**TASK, **row}, "Asia/Tokyo", NOW)


def test_a_crontab_keeps_its_zone():
    assert body(**CRONTAB) == {
        "name": "report",
        "description": "",
        "enabled": True,
        "overlap": "allow",
        "repeat": True,
        "schedule": "30 7 * * *",
        "exclude": [],
        "timezone": "Europe/Paris",
    }


def test_a_crontab_with_both_days_runs_only_if_both_match():
    found = body(**{**CRONTAB, "day_of_month": "1-7", "day_of_week": "mon"})
    assert found["schedule"] == "30 7 1-7 * *"
    assert found["exclude"] == ["sun,tue,wed,thu,fri,sat"]
    assert body(**{**CRONTAB, "hour": "22-1"})["schedule"] == "30 0,1,22,23 * * *"


def test_an_interval_continues_from_the_last_run():
    found = body(every=5, period="minutes", last_run_at=datetime(2026, 12, 31, 23, 58))
    assert found["schedule"] == "@every 300s"
    assert found["anchor_at"] == "2026-12-31T23:58:00+00:00"
    assert found["timezone"] == "Asia/Tokyo"


def test_a_long_interval_that_has_not_run_yet_starts_at_its_start_time():
    found = body(every=14, period="days", last_run_at=None, start_time=datetime(2027, 2, 15))
    assert found["schedule"] == "@every 1209600s"
    assert found["anchor_at"] == "2027-02-01T00:00:00+00:00"


@pytest.mark.parametrize(
    ("given", "months"), [("jan,jul", "1,7"), ("November-feb", "1,2,11,12"), ("*/3", "*/3")]
)
def test_months_can_have_names(given, months):
    assert body(**{**CRONTAB, "month_of_year": given})["schedule"] == f"30 7 * {months} *"


def test_only_a_one_off_task_is_disabled_by_having_run():
    assert not body(**CRONTAB, one_off=True, total_run_count=1)["enabled"]
    assert body(**CRONTAB, total_run_count=1)["enabled"]


def test_a_task_that_runs_once():
    at = datetime(2027, 2, 1, tzinfo=UTC)
    found = body(clocked_time=at, one_off=True, expire_seconds=60)
    assert found["schedule"] == "@at 2027-02-01T00:00:00+00:00"
    assert found["repeat"] is False
    assert found["misfire"] == {"window": 60}


@pytest.mark.parametrize(
    ("row", "reason"),
    [
        ({"event": "dawn_civil", "one_off": True}, "one-off"),
        ({"clocked_time": datetime(2026, 12, 1, tzinfo=UTC)}, "planned for 2026-12-01 00:00"),
        ({}, "no schedule"),
        ({**CRONTAB, "hour": "noon"}, "'noon' is not valid"),
    ],
)
def test_what_has_no_equivalent_is_refused_with_the_reason(row, reason):
    with pytest.raises(NotImported, match=reason):
        body(**row)


def test_arguments_and_routing():
    row = {"task": "shop.report", "args": '["north"]', "kwargs": "", "headers": "{}"}
    assert call(row) == ["shop.report", ["north"], {}]
    with pytest.raises(NotImported, match="not valid JSON"):
        call({**row, "args": "north"})
    names = dict.fromkeys(["exchange", "routing_key"])
    assert routing({**row, **names, "queue": "mail", "priority": 0}) == {
        "queue": "mail",
        "priority": 0,
    }
