"""Schedules that a program adds at run time."""

import asyncio
import re
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from everbell import Everbell, EverbellError, every, on
from everbell.domain.errors import NotFoundError, ScheduleError
from everbell.testing.kit import freeze
from everbell.usecases.jobs import jobs
from support.eventually import eventually

MONDAYS = on.monday.at("08:00")


def digest(user=None, style="plain"):
    return [user, style]


def test_a_schedule_is_added_paused_replaced_and_removed():
    app = Everbell("shop")
    schedules = app.add(digest, kwargs={"style": "short"}).schedules
    with freeze(app, "2026-03-01T00:00:00Z") as time:
        added = schedules.set_sync(42, MONDAYS.in_zone(ZoneInfo("Asia/Tokyo")), user=42)
        schedules.set_sync("anna", MONDAYS, user="anna", style="long")
        assert added.key == "42"
        assert added.name == "digest:42"
        assert added.kwargs == {"user": 42}
        assert added.next_run == datetime(2026, 3, 1, 23, tzinfo=UTC)
        time.advance(days=2)
        assert time.last(added).result == [42, "short"]
        assert time.last("digest:anna").result == ["anna", "long"]
        schedules.pause_sync(42)
        assert schedules.set_sync(42, "0 9 * * *", user=43).paused
        time.outage(days=2)
        schedules.resume_sync(42)
        time.advance(days=1)
        time.assert_succeeded(added, at=["2026-03-01T23:00:00Z", "2026-03-05T09:00:00Z"])
        assert time.last(added).result == [43, "short"]
        assert [schedules.remove_sync(42), schedules.remove_sync(42)] == [True, False]
        assert [schedule.key for schedule in schedules.list_sync()] == ["anna"]
        with pytest.raises(NotFoundError, match="no schedule with the key 42"):
            schedules.pause_sync(42)
        time.assert_not_ran("digest")


def test_the_text_of_users_stays_text():
    app = Everbell("shop")
    schedules = app.add(digest).schedules
    texts = ["${secret.X}", "${secret.!X}", "${ Secrets.x", {"${secret.X}": '"of":"digest"'}]
    with freeze(app) as time:
        added = schedules.set_sync("ö/%_ '", timedelta(hours=1), user=texts)
        time.advance(hours=1)
        assert added.kwargs["user"] == texts
        assert time.last(added).result[0] == texts


def test_bad_input_is_explained_and_changes_nothing():
    app = Everbell("shop")
    schedules = app.add(digest).schedules
    app.add(print, name="digest:fixed")
    with freeze(app):
        before = [schedules.set_sync(1, MONDAYS)]
        for key, schedule, kwargs, words in (
            (None, MONDAYS, {}, "not a valid key"),
            ("a\0", MONDAYS, {}, "can't be printed"),
            ("x" * 300, MONDAYS, {}, "200|long"),
            ("fixed", MONDAYS, {}, "uses for something else"),
            (1, None, {}, "not a schedule"),
            (1, on.monday, {}, "time of day"),
            (1, "61 * * * *", {}, "61"),
            (1, datetime(2020, 1, 1), {}, "digest:1.*no future slot"),
            (1, MONDAYS, {"user": object()}, "JSON"),
            (1, MONDAYS, {"usr": 1}, "unexpected keyword argument 'usr'"),
        ):
            with pytest.raises(EverbellError, match=words):
                schedules.set_sync(key, schedule, **kwargs)
        assert not schedules.remove_sync("fixed")
        assert schedules.list_sync() == before


async def test_workers_that_repeat_a_call_write_once(program):
    apps = [program(), program()]
    workers = [app.add(digest).schedules for app in apps] * 3
    async with apps[0].running(), apps[1].running():
        for version in (1, 2):
            await asyncio.gather(*(worker.set(1, MONDAYS, user=version) for worker in workers))
            assert (await stored(apps[0], "digest:1")).version == version
        assert sum(await asyncio.gather(*(worker.remove(1) for worker in workers))) == 1


async def stored(app, name):
    return await jobs.find(app.services, app.actor, name)


async def test_schedules_are_retired_restored_and_updated_with_their_job(program):
    async def are_retired(expected):
        both = [await stored(app, f"digest:{key}") for key in (1, 2)]
        return all(bool(job.definition.action.retired) == expected for job in both) and both

    app = program()
    schedules = app.add(digest, kwargs={"style": "short"}).schedules
    async with app.running():
        await schedules.set(1, MONDAYS.in_zone("Asia/Tokyo"), user=1)
        await schedules.set(2, MONDAYS, style="short")
        await schedules.pause(2)
    async with (app := program()).running():
        assert not any(
            job.enabled
            for job in await eventually(lambda: are_retired(True), within_s=60, poll_s=0.05)
        )
    app = program()
    app.add(digest, kwargs={"style": "long"}, retry=2)
    async with app.running():
        first, second = await eventually(lambda: are_retired(False), within_s=60, poll_s=0.05)
    assert first.enabled is True
    assert second.enabled is False
    assert first.definition.timezone == "Asia/Tokyo"
    assert first.definition.retry.max == 2
    assert first.definition.action.kwargs == {"user": 1, "style": "long"}
    assert second.definition.action.kwargs == {"style": "short"}


def test_a_job_that_is_added_after_the_start_is_stored(program):
    app = program()
    app.start_background(delay_s=0)
    try:
        assert app.wait_background(120)
        late = app.add(digest, every.hour, args=(2,))
        assert late.run_now_sync().result_sync(60) == [2, "plain"]
        assert asyncio.run(late.stored()).next_slot_us
    finally:
        app.stop_background()


COUNTED = every(3).days.at("03:00")


def advised_start(error):
    return re.search('declare the job with `start="(.+)"`', error.hint)[1]


def test_a_job_with_counted_days_runs_with_the_advised_start():
    app = Everbell("shop")
    with pytest.raises(ScheduleError) as refused:
        app.add(digest, COUNTED)

    job = app.add(digest, COUNTED, start=advised_start(refused.value))

    with freeze(app, "2026-01-07T00:00:00Z") as time:
        time.advance(days=5)
        time.assert_succeeded(job, at=["2026-01-08T03:00:00Z", "2026-01-11T03:00:00Z"])


def test_a_schedule_with_counted_days_is_advised_its_own_start():
    with pytest.raises(ScheduleError) as refused:
        Everbell("shop").add(digest).schedules.check(1, COUNTED)

    app = Everbell("shop")
    parent = app.add(digest)
    when = COUNTED.starting(re.search(r'`.starting\("(.+)"\)`', refused.value.hint)[1])

    with freeze(app, "2026-01-07T00:00:00Z"):
        assert parent.schedules.set_sync(1, when).next_run == datetime(2026, 1, 8, 3, tzinfo=UTC)
