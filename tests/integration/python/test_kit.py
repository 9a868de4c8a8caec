"""The kit for users' own tests: a year in seconds, the real planner, no surprises."""

import asyncio
from datetime import timedelta
from types import SimpleNamespace

import pytest

from everbell import Everbell, Skip, context, cron, every, on
from everbell.domain.errors import UserError
from everbell.domain.stored_sentences import Retirement
from everbell.integrations import sync
from everbell.testing.kit import freeze
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs


@pytest.fixture
def app():
    app = Everbell("shop", timezone="Europe/Stockholm")

    @app.job(on.monday.at("10:00PM"))
    def report(day="today"):
        print("counting", day)
        return {"slot": context().slot.isoformat()}

    @app.job(cron("30 2 * * *"), misfire="all")
    async def backup():
        await asyncio.sleep(90)

    @app.job(retry={"max": 2, "delay": 60})
    def flaky(times=1):
        if context().attempt <= times:
            raise OSError("away")
        return context().attempt

    return app


def test_slots_are_those_of_the_zone(app):
    with freeze(app, "2026-03-27T00:00:00+01:00") as time:
        time.advance(days=4)
        # The clocks go forward on 29 March: 02:30 does not exist, and runs once right after.
        assert time.ran("backup") == [
            "2026-03-27T01:30:00Z", "2026-03-28T01:30:00Z", "2026-03-29T01:00:00Z",
            "2026-03-30T00:30:00Z",
        ]  # fmt: skip
        time.assert_ran("report", at=["2026-03-30T20:00:00Z"])
        assert time.last("report").result == {"slot": "2026-03-30T20:00:00+00:00"}
        assert time.last("report").output == "counting today\n"


def test_just_before_and_at_the_instant(app):
    with freeze(app, "2026-03-02T20:59:59Z") as time:
        time.assert_not_ran("report")
        time.advance(seconds=0.9)
        time.assert_not_ran("report")
        time.advance(seconds=0.1)
        time.assert_ran("report", times=1)
        with pytest.raises(AssertionError, match="ran 1 times"):
            time.assert_ran("report", times=2)
        with pytest.raises(AssertionError, match=r"did not run up to .* next slot is 2026-03-03"):
            time.assert_ran("backup")
        with pytest.raises(ValueError, match="is in the past"):
            time.advance(hours=-1)
        with pytest.raises(UserError) as caught:
            time.runs("reprot")
        assert "report" in caught.value.hint


def test_many_slots():
    app = Everbell("shop")

    @app.job(every(10).seconds)
    def tick():
        pass

    with freeze(app, "2026-01-01") as time:
        time.advance(hours=1)
        assert len(time.ran("tick")) == 360


def test_waiting_is_virtual_and_a_run_lasts(app):
    with freeze(app, "2026-06-01T00:00:00Z") as time:
        time.advance(minutes=30)
        assert time.last("backup").state in {"claimed", "running"}
        time.advance(seconds=89)
        assert time.ran("backup") == []
        time.advance(seconds=2)
        time.assert_ran("backup", times=1)


def test_retries_wait(app):
    with freeze(app) as time:
        run = time.run_now("flaky")
        assert run.state == "claimed"
        assert run.attempt == 2
        time.advance(seconds=59)
        assert time.last("flaky").state == "claimed"
        time.advance(seconds=1)
        assert time.last("flaky").state == "succeeded"
        assert time.last("flaky").result == 2
        time.run_now("flaky", times=9)
        time.advance(minutes=5)
        assert time.last("flaky").error == "OSError: away"


def test_parameters(app):
    with freeze(app) as time:
        assert time.run_now(app.jobs["report"], day="monday").output == "counting monday\n"


def test_the_misfire_policy_catches_up_after_an_outage(app):
    with freeze(app, "2026-06-01T00:00:00Z") as time:
        time.advance(hours=1)
        time.outage(hours=48)
        time.advance(hours=1)
        ran = ["2026-06-01T00:30:00Z", "2026-06-02T00:30:00Z", "2026-06-03T00:30:00Z"]
        assert time.ran("backup") == ran, "the latest missed slot runs when the node is back"
        late = [run for run in time.runs("backup") if run.trigger == "catch_up"]
        assert late[0].slot == ran[1]


def test_holds(app):
    with freeze(app, "2026-06-01T00:00:00Z") as time:
        time.perform(holds.add(time.services, LOCAL, "all", reason="pause"))
        time.advance(days=2)
        time.assert_not_ran("backup")


def test_checks_and_skips():
    app = Everbell("shop")
    open_now = []

    def is_open():
        return bool(open_now)

    @app.job(every.hour, check=is_open)
    def sell():
        return "sold"

    @app.job(every.hour)
    def idle():
        raise Skip("nothing")

    def has_rights():
        raise Skip("on holiday")

    @app.job(every.hour, check=has_rights)
    def deploy():
        return "deployed"

    with freeze(app, "2026-01-01") as time:
        time.advance(hours=1)
        assert [(run.state, run.reason) for run in time.runs(deploy)] == [("skipped", "on holiday")]
        assert [(run.state, run.reason) for run in time.runs(sell)] == [
            ("skipped", "nothing_to_do")
        ]
        assert [(run.state, run.reason) for run in time.runs(idle)] == [("skipped", "nothing")]
        open_now.append(1)
        time.advance(hours=1)
        time.assert_ran(sell, times=1)


async def test_inside_of_an_async_test(app):
    with freeze(app, "2026-06-01T00:00:00Z") as time:
        time.advance(days=1)
        time.assert_ran("backup", times=1)


def test_threads_are_called_on_the_spot():
    app = Everbell("shop")

    @app.job
    async def work():
        return await asyncio.to_thread(sum, [1, 2])

    with freeze(app) as time:
        assert time.run_now(work).result == 3


def test_the_same_program_twice(app):
    for _ in range(2):
        with freeze(app, "2026-06-01T00:00:00Z") as time:
            time.advance(days=1)
            time.assert_ran("backup", times=1)
    assert app.node is None


def test_a_function_waits_for_the_jobs_that_it_needs():
    app, calls = Everbell("shop"), []

    @app.job("0 2 * * *")
    async def stock():
        await asyncio.sleep(3600)
        calls.append("stock")

    app.add(lambda: calls.append("report"), "0 2 * * *", name="report", needs=stock)
    app.add(
        lambda: calls.append("early"),
        "0 2 * * *",
        name="early",
        needs={"jobs": [stock], "wait": "10m"},
    )
    with freeze(app, "2026-03-01T00:00:00Z") as time:
        time.advance(days=2)
        assert calls == ["stock", "report", "early"] * 2
        assert time.last("early").trigger == "retry", "it gave up, and has resumed"


def test_a_function_is_judged_by_what_it_prints_and_returns():
    app = Everbell("shop")

    @app.job(expect={"text": "done", "no_text": "ERROR"})
    def export(word):
        print(word)
        return "done"

    with freeze(app, "2026-03-02T12:00:00Z") as time:
        assert time.run_now("export", word="fine").state == "succeeded"
        assert time.run_now("export", word="ERROR").error == "the output contains `ERROR`"


def test_times_and_slots_are_both_checked(app):
    with freeze(app, "2026-03-02T20:00:00Z") as time:
        time.advance(hours=1)
        time.assert_ran("report", times=1, at=[time.now])
        with pytest.raises(AssertionError):
            time.assert_ran("report", times=2, at=[time.now])


def test_a_delayed_run_is_listed_when_its_delay_has_passed(app):
    with freeze(app) as time:
        time.advance(hours=1)
        app.jobs["report"].run_at_sync(timedelta(hours=1))
        time.advance(hours=1)
        time.assert_succeeded("report", times=1)


def test_options_apply_beside_a_function_and_a_follower_may_be_a_job(app):
    app.job(lambda: 1 / 0, name="broken", then={"job": app.jobs["report"], "on": "failure"})
    with freeze(app) as time:
        time.run_now("broken")
        time.advance(minutes=1)
        time.assert_succeeded("report", times=1)


def test_a_parked_schedule_has_no_next_run(app):
    broken = app.add(lambda: 1 / 0, name="broken", on_failure=1)
    with freeze(app) as time:
        broken.schedules.set_sync(1, "@hourly")
        time.advance(hours=3)
        assert broken.schedules.get_sync(1).next_run is None


def test_a_restart_keeps_the_order_of_tags(app):
    app.add(lambda: None, name="tagged", tags=["mail-output", "sales"])
    with freeze(app) as time:
        time.outage(seconds=1)
        assert app.report.changed == ()


@pytest.mark.parametrize("by_earlier_release", [False, True])
def test_a_job_that_an_operator_enabled_returns_enabled(
    app, caplog, monkeypatch, by_earlier_release
):
    job = app.add(lambda: None, "@daily", name="optional", enabled=False)
    with freeze(app) as time:
        time.perform(jobs.set_enabled(time.services, LOCAL, time.perform(job.stored()).id, True))
        del app.jobs[job.name]
        with monkeypatch.context() as patch:
            if by_earlier_release:
                unknown = Retirement.UNKNOWN
                before_1_5 = SimpleNamespace(WHILE_ENABLED=unknown, UNKNOWN=unknown)
                patch.setattr(sync, "Retirement", before_1_5)
            time.outage(seconds=1)
        app.jobs[job.name] = job
        time.outage(seconds=1)
        assert time.perform(job.stored()).enabled != by_earlier_release
    is_logged = "job optional is back in the code, but stays disabled" in caplog.text
    assert is_logged == by_earlier_release
