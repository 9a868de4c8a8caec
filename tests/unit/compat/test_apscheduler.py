"""Jobs that APScheduler has stored."""

import os
import pickle
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from apscheduler.jobstores.memory import MemoryJobStore
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.triggers.combining import OrTrigger
from apscheduler.triggers.cron import CronTrigger
from apscheduler.triggers.date import DateTrigger
from apscheduler.triggers.interval import IntervalTrigger

from everbell.compat.apscheduler import job_body, read_state
from everbell.compat.both_days import NotImported
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.schedule import parse_schedule
from everbell.shapes.job import to_draft

START = datetime(2027, 1, 1, tzinfo=UTC)


def stored(trigger, **options):
    """Return the pickle of a job as APScheduler's job stores write it."""
    defaults = {"misfire_grace_time": 1, "coalesce": True, "max_instances": 1}
    options = {"next_run_time": START, **defaults, **options}
    job = BackgroundScheduler(timezone="UTC").add_job("time:time", trigger, **options)
    return pickle.dumps(job.__getstate__(), pickle.HIGHEST_PROTOCOL)


def body(trigger, **options):
    return job_body(read_state(stored(trigger, **options)))


@pytest.mark.parametrize(
    "fields",
    [
        {"hour": 7, "minute": 30},
        {"minute": "*/20"},
        {"second": "*/10"},
        {"day_of_week": "mon-fri", "hour": "9-17/4"},
        {"day_of_week": "0,5", "hour": 8},
        {"day": 13, "day_of_week": "fri"},
        {"day": "last", "hour": 23},
        {"day": "1,last"},
        {"day": "last,15", "day_of_week": "mon-fri"},
        {"day": "3rd fri"},
        {"day": "1st mon,last fri"},
        {"day": "last mon", "month": "jan-jun"},
        {"year": 2027, "month": 12, "day": 24},
    ],
    ids=str,
)
def test_a_cron_trigger_has_the_same_run_times(fields):
    trigger = CronTrigger(**fields, timezone="Europe/Paris")
    found = body(trigger)
    schedule = parse_schedule(found["schedule"], found["timezone"], exclude=found["exclude"])
    theirs, ours = START, round(START.timestamp() * 1_000_000)
    for _ in range(20):
        theirs = trigger.get_next_fire_time(None, theirs + timedelta(microseconds=1))
        ours = schedule.next_us(ours)
        if theirs is None:
            assert ours is None
            break
        assert ours == round(theirs.timestamp() * 1_000_000)


@pytest.mark.parametrize("seconds", [1.5, 3600, 1_209_600, 31_536_001])
def test_an_interval_has_the_same_run_times_from_the_first_on(seconds):
    trigger = IntervalTrigger(seconds=seconds, start_date=START, timezone="UTC")
    draft, _ = to_draft({**body(trigger), "action": {"kind": "command", "argv": ["true"]}})
    now, theirs = START - timedelta(days=400), None
    ours = round(now.timestamp() * 1_000_000)
    schedule = compile_schedule(draft.definition, "", ours)
    for _ in range(3):
        theirs, ours = trigger.get_next_fire_time(theirs, now), schedule.next_us(ours)
        assert ours == round(theirs.timestamp() * 1_000_000)


def test_options_of_the_job_are_kept():
    trigger = IntervalTrigger(minutes=2, start_date=START, end_date=START, jitter=5, timezone="UTC")
    options = {"coalesce": False, "max_instances": 3, "misfire_grace_time": 60}
    assert body(trigger, id="refresh", next_run_time=None, **options) == {
        "name": "refresh",
        "enabled": False,
        "schedule": "@every 120s",
        "timezone": "UTC",
        "misfire": {"policy": "all", "window": 60},
        "max_running": 3,
        "anchor_at": "2026-12-31T23:58:00+00:00",
        "start_at": "2027-01-01T00:00:00+00:00",
        "end_at": "2027-01-01T00:00:00+00:00",
        "jitter": 5,
    }


def test_a_random_id_is_added_to_the_name():
    found = body(DateTrigger(START), name="report")
    assert found["name"].startswith("report ")
    assert len(found["name"]) == len("report ") + 8
    assert found["schedule"] == "@at 2027-01-01T00:00:00+00:00"


@pytest.mark.parametrize(
    ("trigger", "reason"),
    [
        (OrTrigger([DateTrigger(START)]), "OrTrigger"),
        (CronTrigger(week=7), "weeks of the year"),
        (CronTrigger(day="1st mon", day_of_week="mon"), "both"),
        (CronTrigger(day="1,last mon"), "both"),
    ],
)
def test_what_has_no_equivalent_is_refused_with_the_reason(trigger, reason):
    with pytest.raises(NotImported, match=reason):
        body(trigger)


class Hostile:
    def __reduce__(self):
        return os.mkdir, ("hostile",)


class Reach:
    """Uses the only function with arguments that time zones need."""

    def __reduce__(self):
        return getattr, (datetime, "now")


@pytest.mark.parametrize("arg", [Hostile(), Reach(), SimpleNamespace(a=1), MemoryJobStore()])
def test_other_objects_are_refused_before_they_can_do_anything(arg, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    data = pickle.dumps({"trigger": None, "args": (arg,)})
    with pytest.raises(NotImported, match="isn't a plain value"):
        read_state(data)
    assert not [*tmp_path.iterdir()]
    with pytest.raises(NotImported, match="can't be read"):
        read_state(b"nonsense")
