"""Ordinary Python values work or get a clear error, and the test kit behaves like a node.

The kit is `freeze`. It runs a program's jobs on a virtual clock, by default from 2026-01-01 UTC.
"""

import asyncio
import functools
import threading
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from zoneinfo import ZoneInfo

import pytest

from everbell import Everbell, ScheduleError, at, cron, every
from everbell.testing.kit import freeze


async def double(number, context=None):
    await asyncio.sleep(0)
    return 2 * number


@functools.wraps(double)
def with_own_loop(**_):
    return asyncio.run(double(2))


@functools.wraps(double)
def passes_coroutine_on(**_):
    return double(2)


def generator():
    yield 4


# --- the kit and a node ---------------------------------------------------------------------------


@pytest.fixture
def unusual_jobs(program):
    """A program with a generator, and six jobs that reach `double(2)` in unusual ways."""
    app = program()
    inner = app.add(functools.partial(double, 2), name="partial")
    app.add(with_own_loop, name="own loop")
    app.add(passes_coroutine_on, name="wrapper")
    app.add(lambda: inner.run_now_sync().result_sync(60), name="waits")
    app.add(lambda: asyncio.run(inner.run_now()).result_sync(60), name="awaits")
    app.add(lambda: app.jobs["waits"].run_now_sync().result_sync(60), name="nested")
    app.add(generator)
    yield app
    app.stop_background()


def assert_each_function_returns_4(app):
    names = ["partial", "own loop", "wrapper", "waits", "awaits", "nested"]
    assert set(app.jobs) == {*names, "generator"}

    for name in names:
        handle = app.jobs[name].run_now_sync()
        assert handle.result_sync(60) == 4, name


def error_of(job):
    return job.run_now_sync().wait_sync(60).error


def test_a_node_runs_unusual_functions_and_refuses_a_generator(unusual_jobs):
    unusual_jobs.start_background(delay_s=0)
    assert unusual_jobs.wait_background(120)

    assert_each_function_returns_4(unusual_jobs)
    assert "generator, which never runs" in error_of(unusual_jobs.jobs["generator"])


def test_the_kit_runs_unusual_functions_and_refuses_a_generator(unusual_jobs):
    unusual_jobs.start_background(delay_s=600)  # the kit takes the place of this delayed node

    with freeze(unusual_jobs):
        assert unusual_jobs.wait_background(120)

        assert_each_function_returns_4(unusual_jobs)
        assert "generator, which never runs" in error_of(unusual_jobs.jobs["generator"])


def test_many_jobs_in_the_kit_start_runs_in_the_thread_of_the_test():
    app = Everbell("shop")
    mail = app.add(threading.get_ident, name="mail", overlap="allow")
    for number in range(120):
        app.add(lambda: mail.run_now_sync().id, every.hour, name=f"job {number}")

    with freeze(app) as time:
        time.advance(hours=1)
        thread_ids = [run.result for run in time.runs(mail)]

    assert thread_ids == [threading.get_ident()] * 120


def test_assert_ran_only_warns_about_failed_runs_but_assert_succeeded_raises(caplog):
    app = Everbell("shop")
    broken = app.add(lambda: 1 / 0, every.hour, name="broken")
    with freeze(app) as time:
        time.advance(hours=1)

        with pytest.warns(UserWarning, match="every run of broken failed"):
            time.assert_ran(broken)

        # This suite turns warnings into errors. Even so, the check passes, and logs the warning.
        time.assert_ran(broken)
        assert "every run of broken failed" in caplog.text

        with pytest.raises(AssertionError, match="ZeroDivisionError"):
            time.assert_succeeded(broken)


# --- values ---------------------------------------------------------------------------------------


@pytest.fixture
def app_in_tokyo():
    return Everbell("shop", timezone=ZoneInfo("Asia/Tokyo"))


def test_a_timedelta_is_a_schedule(app_in_tokyo):
    price = app_in_tokyo.add(lambda: None, timedelta(minutes=90), name="price")

    with freeze(app_in_tokyo, "2026-01-01") as time:
        time.advance(hours=2)

        time.assert_succeeded(price, at=["2026-01-01T01:30"])


def test_a_decimal_arrives_as_a_string_with_a_warning(app_in_tokyo, caplog):
    price = app_in_tokyo.add(repr, timedelta(minutes=90), name="price", args=(Decimal("1.50"),))

    with freeze(app_in_tokyo, "2026-01-01") as time:
        time.advance(hours=2)
        run = time.last(price)

    assert run.result == "'1.50'"
    assert "type Decimal arrives as" in caplog.text


def test_a_naive_datetime_gets_the_programs_zone_and_a_warning_if_past(app_in_tokyo, caplog):
    past = app_in_tokyo.add(print, at(datetime(2020, 1, 1)), name="past")

    with freeze(app_in_tokyo, "2026-01-01"):
        assert past.draft.definition.timezone == "Asia/Tokyo"
        assert "job past never runs" in caplog.text


def test_an_async_function_with_the_mode_thread_gets_a_warning(app_in_tokyo, caplog):
    app_in_tokyo.add(double, mode="thread")

    with freeze(app_in_tokyo, "2026-01-01"):
        assert 'despite mode="thread"' in caplog.text


def test_a_fixed_offset_is_refused_as_a_time_zone():
    with pytest.raises(ScheduleError, match="has no name"):
        cron("@daily", timezone(timedelta(hours=2)))


async def test_new_jobs_get_the_zone_of_the_server_and_stored_ones_keep_theirs(program, caplog):
    async def deploy_and_read_zones(app, *names):
        added = [app.add(print, cron("0 3 * * *"), name=name) for name in names]
        async with app.running():
            return {job.name: (await job.stored()).definition.timezone for job in added}

    zones_before = await deploy_and_read_zones(program(), "old")
    in_tokyo = program(settings={"server.timezone": "Asia/Tokyo"})

    zones_after = await deploy_and_read_zones(in_tokyo, "old", "new")

    assert zones_before == {"old": "UTC"}
    assert zones_after == {"old": "UTC", "new": "Asia/Tokyo"}
    assert "job old keeps the time zone UTC" in caplog.text


def test_numbers_that_json_does_not_have_are_reported(caplog):
    Everbell("shop").add(double, timeout=float("inf"), kwargs={"number": [float("nan")]})

    assert "job double: timeout is not a finite number" in caplog.text
    assert "job double: action.kwargs.number.0 is not a finite number" in caplog.text


def test_only_a_schedule_without_a_required_argument_is_reported(caplog):
    app = Everbell("shop")

    app.add(double, name="on request")
    app.add(double, every.hour, name="by position", args=(1,))
    app.add(double, every.hour, name="by name", kwargs={"number": 1})
    app.add(with_own_loop, every.hour, name="by its decorator")
    app.add(lambda context: context, every.hour, name="context")
    assert not caplog.records

    app.add(double, every.hour)
    assert "job double has a schedule, but no value for number" in caplog.text
