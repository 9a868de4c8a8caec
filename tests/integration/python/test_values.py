"""Ordinary Python values work or get a clear error, and the test kit behaves like a node."""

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


def declare(app):
    """Declare jobs that all return 4."""
    inner = app.add(functools.partial(double, 2), name="partial")
    app.add(with_own_loop, name="own loop")
    app.add(passes_coroutine_on, name="wrapper")
    app.add(lambda: inner.run_now_sync().result_sync(60), name="waits")
    app.add(lambda: asyncio.run(inner.run_now()).result_sync(60), name="awaits")
    app.add(lambda: app.jobs["waits"].run_now_sync().result_sync(60), name="nested")
    return list(app.jobs.values())


@pytest.mark.parametrize("where", ["node", "kit"])
def test_the_kit_and_a_node_give_the_same_results(program, where):
    app = program()
    returning, yielding = declare(app), app.add(generator)

    def check():
        assert app.wait_background(120)
        assert [job.run_now_sync().result_sync(60) for job in returning] == [4] * len(returning)
        assert "generator, which never runs" in yielding.run_now_sync().wait_sync(60).error

    app.start_background(delay_s=0 if where == "node" else 600)
    try:
        if where == "node":
            check()
        else:
            with freeze(app):
                check()
    finally:
        app.stop_background()


def test_many_jobs_in_the_kit_start_runs_in_the_thread_of_the_test():
    app = Everbell("shop")
    mail = app.add(threading.get_ident, name="mail", overlap="allow")
    for number in range(120):
        app.add(lambda: mail.run_now_sync().id, every.hour, name=f"job {number}")
    with freeze(app) as time:
        time.advance(hours=1)
        assert [run.result for run in time.runs(mail)] == [threading.get_ident()] * 120


def test_assert_ran_warns_if_every_run_failed(caplog):
    app = Everbell("shop")
    broken = app.add(lambda: 1 / 0, every.hour, name="broken")
    with freeze(app) as time:
        time.advance(hours=1)
        with pytest.warns(UserWarning, match="every run of broken failed"):
            time.assert_ran(broken)
        time.assert_ran(broken)  # warnings are errors here
        assert "every run of broken failed" in caplog.text
        with pytest.raises(AssertionError, match="ZeroDivisionError"):
            time.assert_succeeded(broken)


def test_values_of_the_standard_library(caplog):
    app = Everbell("shop", timezone=ZoneInfo("Asia/Tokyo"))
    price = app.add(repr, timedelta(minutes=90), name="price", args=(Decimal("1.50"),))
    past = app.add(print, at(datetime(2020, 1, 1)), name="past")
    app.add(double, mode="thread")
    with freeze(app, "2026-01-01") as time:
        time.advance(hours=2)
        time.assert_succeeded(price, at=["2026-01-01T01:30"])
        assert time.last(price).result == "'1.50'"
    assert past.draft.definition.timezone == "Asia/Tokyo"
    for words in ("type Decimal arrives as", "job past never runs", 'despite mode="thread"'):
        assert words in caplog.text
    with pytest.raises(ScheduleError, match="has no name"):
        cron("@daily", timezone(timedelta(hours=2)))


async def test_new_jobs_get_the_zone_of_the_server_and_stored_ones_keep_theirs(program, caplog):
    async def zones(app, *names):
        added = [app.add(print, cron("0 3 * * *"), name=name) for name in names]
        async with app.running():
            return [(await job.stored()).definition.timezone for job in added]

    assert await zones(program(), "old") == ["UTC"]
    in_tokyo = program(settings={"server.timezone": "Asia/Tokyo"})
    assert await zones(in_tokyo, "old", "new") == ["UTC", "Asia/Tokyo"]
    assert "job old keeps the time zone UTC" in caplog.text


def test_numbers_that_json_does_not_have_are_reported(caplog):
    Everbell("shop").add(double, timeout=float("inf"), kwargs={"number": [float("nan")]})
    assert "job double: timeout is not a finite number" in caplog.text
    assert "job double: action.kwargs.number.0 is not a finite number" in caplog.text


def test_a_schedule_without_a_required_argument_is_reported(caplog):
    app = Everbell("shop")
    app.add(double, name="on request")
    app.add(double, every.hour, name="by position", args=(1,))
    app.add(double, every.hour, name="by name", kwargs={"number": 1})
    app.add(with_own_loop, every.hour, name="by its decorator")
    app.add(lambda context: context, every.hour, name="context")
    assert not caplog.records
    app.add(double, every.hour)
    assert "job double has a schedule, but no value for number" in caplog.text
