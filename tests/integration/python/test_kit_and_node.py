"""The same program has the same runs in the test kit and on a real node."""

import asyncio
import contextlib
import functools
import re
from collections import Counter
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

import pytest

from everbell import Everbell, Skip, context, every
from everbell.domain.errors import ConflictError, NotFoundError, UserError
from everbell.ports.store import RunFilter
from everbell.testing.kit import freeze
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import runs
from support.processes.nodes import until


class Seen(NamedTuple):
    """How often a job's function was called, and the state, reason and attempt of its run."""

    calls: int
    state: str = ""
    reason: str = ""
    attempt: int = 0


EXPECTED = {
    "retried": Seen(2, "succeeded", "", 2),
    "awaits_retry": Seen(1, "claimed", "", 2),
    "skips": Seen(1, "skipped", "no orders", 1),
    "check_passes": Seen(1, "succeeded", "", 1),
    "check_refuses": Seen(0, "skipped", "nothing_to_do", 1),
    "first": Seen(1, "succeeded", "", 1),
    "chained": Seen(1, "succeeded", "after RUN succeeded", 1),
    "needs_first": Seen(1, "succeeded", "needs_met", 1),
    "needs_in_vain": Seen(0, "failed", "needs", 1),
    "each": Seen(1, "succeeded", "", 1),
    "each_with_label": Seen(1, "succeeded", "", 1),
    "label": Seen(1, "succeeded", "", 1),
    "host": Seen(1, "succeeded", "", 1),
    "held": Seen(0),
    "times_out": Seen(1, "timed_out", "", 1),
}
LEAD = timedelta(seconds=4)
"""Time for a real node to start, and to copy the jobs that run on each machine."""


def declare(app, slot):
    """Add the jobs of ``EXPECTED``, which all run once. Return the counter of their calls."""
    calls = Counter()
    once = f"@at {slot.isoformat()}"

    def count():
        calls[context().job.partition("@")[0]] += 1

    def fail_at_first():
        count()
        if context().attempt == 1:
            raise OSError("unavailable")

    def skip():
        count()
        raise Skip("no orders")

    async def hang():
        count()
        await asyncio.sleep(3600)

    def has_work():
        return True

    def has_no_work():
        return False

    app.add(fail_at_first, once, name="retried", retry={"max": 1, "delay": 0.1})
    app.add(fail_at_first, once, name="awaits_retry", retry={"max": 1, "delay": 3600})
    app.add(skip, once, name="skips")
    app.add(count, once, name="check_passes", check=has_work)
    app.add(count, once, name="check_refuses", check=has_no_work)
    chained = app.add(count, name="chained")
    first = app.add(count, once, name="first", then=chained)
    app.add(count, once, name="needs_first", needs=first)
    app.add(count, once, name="needs_in_vain", needs={"jobs": ["awaits_retry"], "wait": "1s"})
    app.add(count, once, name="each", run_on="each")
    app.add(count, once, name="each_with_label", run_on="each role=web")
    app.add(count, once, name="label", run_on="role=db")
    app.add(count, once, name="host", run_on="host=web1")
    app.add(count, once, name="held")
    app.add(hang, once, name="times_out", timeout=0.2)
    return calls


def seen(calls, job_runs):
    if not job_runs:
        return Seen(calls)
    (run,) = job_runs
    reason = re.sub(r"\d+-\d+", "RUN", run.reason)
    return Seen(calls, run.state, reason, run.attempt)


async def hold(services, name):
    job = await jobs.find(services, LOCAL, name, "default")
    await holds.add(services, LOCAL, "job", job.id)


@pytest.mark.slow
def test_on_a_node(program):
    app = program(settings={"node.host": "web1", "node.labels": ["role=db", "role=web"]})
    slot = datetime.now(UTC).replace(microsecond=0) + LEAD
    calls = declare(app, slot)

    async def runs_of(name):
        stored_name = f"{name}@web1" if name.startswith("each") else name
        try:
            job = await jobs.find(app.services, LOCAL, stored_name, "default")
        except NotFoundError:
            return []
        return await runs.list_all(app.services, LOCAL, RunFilter(job_id=job.id), 10)

    def all_seen():
        return {name: seen(calls[name], app.call(runs_of(name))) for name in EXPECTED}

    app.start_background(delay_s=0)
    try:
        assert app.wait_background()
        app.call(hold(app.services, "held"))
        until(lambda: calls["first"], 10, "the slot")
        with contextlib.suppress(AssertionError):  # the comparison below shows the differences
            until(lambda: all_seen() == EXPECTED, 3, "the runs end")
        assert all_seen() == EXPECTED
    finally:
        app.stop_background()


@pytest.fixture(scope="module")
def kit():
    """The kit, a minute after the slot of all jobs."""
    app = Everbell("shop")
    start = datetime(2026, 1, 1, tzinfo=UTC)
    calls = declare(app, start + LEAD)
    with freeze(app, start) as time:
        time.perform(hold(time.services, "held"))
        time.advance(minutes=1)
        yield time, calls


@pytest.mark.parametrize("name", EXPECTED)
def test_in_the_kit(kit, name):
    time, calls = kit
    assert seen(calls[name], time.runs(name)) == EXPECTED[name]
    if calls[name]:
        with pytest.raises(AssertionError, match=f"{name} ran at"):
            time.assert_not_ran(name)
    else:
        time.assert_not_ran(name)
        assert time.ran(name) == []


def test_a_function_that_is_still_running_was_called():
    app = Everbell("shop")

    @app.job
    async def backup():
        await asyncio.sleep(90)

    with freeze(app) as time:
        time.run_now(backup)
        with pytest.raises(AssertionError, match="backup ran at"):
            time.assert_not_ran(backup)
        with pytest.raises(AssertionError, match="backup was called, but no run has succeeded or"):
            time.assert_ran(backup)


def test_a_job_for_each_machine_follows_outages_holds_and_manual_runs():
    app = Everbell("shop")

    @app.job(every.hour, run_on="each")
    def clean(folder="tmp"):
        return folder

    with freeze(app) as time:
        assert time.run_now(clean, folder="logs").result == "logs"
        with pytest.raises(ConflictError, match="runs on each machine"):
            clean.run_now_sync()
        time.outage(minutes=30)
        time.advance(hours=2)
        time.assert_succeeded(clean, times=3)
        time.perform(hold(time.services, "clean"))
        time.advance(hours=2)
        time.assert_succeeded(clean, times=3)


@pytest.mark.parametrize("run_on", ["each", "role=db"])
def test_schedules_from_run_time_follow_run_on(run_on):
    app = Everbell("shop")

    @app.job(run_on=run_on)
    def digest():
        pass

    with freeze(app) as time:
        time.perform(digest.schedules.set(42, every.hour))
        time.advance(hours=2)
        time.assert_succeeded("digest:42", times=2)


def test_a_label_that_appears_after_the_start_is_explained():
    app = Everbell("shop")
    app.add(lambda: None, every.hour, name="report")
    with freeze(app) as time:
        app.add(lambda: None, every.hour, name="dump", run_on="role=db")
        time.advance(hours=1)
        time.assert_succeeded("report", times=1)
        with pytest.raises(UserError, match=r"can't run 'dump'.*role=db"):
            time.assert_not_ran("dump")


def remove_files(dry_run=False):
    return dry_run


def test_a_callable_that_a_subprocess_cannot_find_fails_as_on_a_node():
    app = Everbell("shop")

    @functools.wraps(remove_files)
    def dry():
        return remove_files(dry_run=True)

    app.add(dry, name="clean", mode="subprocess")
    with freeze(app) as time:
        assert 'can\'t run with mode="subprocess"' in time.run_now("clean").error
        time.assert_not_ran("clean")
