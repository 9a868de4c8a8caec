"""An entry whose times only Celery knows is sent when its schedule says so."""

from datetime import datetime, timedelta
from uuid import uuid4

import pytest
from celery import Celery, _state
from celery.schedules import BaseSchedule, crontab, schedule

from everbell import Everbell
from everbell.core.attempts.functions import instant
from everbell.testing.kit import freeze
from everbell.usecases.runs import runs

pytestmark = pytest.mark.environment("celery")

START = "2026-03-01T00:00:30Z"


@pytest.fixture(autouse=True)
def _own_home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(_state._tls, "current_app", None)
    monkeypatch.setattr(_state, "default_app", None)


class Shop:
    """An application with the one entry `sums`, whose Celery follows the test kit's clock."""

    def __init__(self):
        self.sent = []
        self.is_broker_down = False
        self.time = None

    def start(self, when, **fields):
        celery = Celery("shop", broker="memory://", fixups=[], set_as_current=False)
        celery.conf.update(
            beat_schedule={"sums": {"task": "shop.add", "schedule": when, **fields}},
            task_default_queue=uuid4().hex,
            timezone="Europe/Paris",
        )
        celery.now = lambda: self.now().astimezone(celery.timezone)

        @celery.task(name="shop.add", shared=False)
        def add():
            pass

        def apply_async(*_, **__):
            if self.is_broker_down:
                raise ConnectionError("no broker")
            self.sent.append(f"{self.now():%d %H:%M:%S}")

        add.apply_async = apply_async
        self.app = Everbell("shop")
        self.app.add_celery(celery)
        return freeze(self.app, START)

    def now(self):
        if self.time is None:
            return datetime.fromisoformat(START)
        return instant(self.time.services.clock.now_us())

    def states(self):
        return [run.state for run in self.time.runs("sums")]


@pytest.fixture
def shop():
    return Shop()


class Answering(BaseSchedule):
    """A schedule whose `is_due` is the given function."""

    def __init__(self, is_due):
        super().__init__()
        self.is_due = is_due


class Interval(schedule):
    """An application's own kind of interval."""


class Times(crontab):
    """An application's own kind of crontab."""


def test_a_relative_entry_is_sent_on_the_hour_and_only_then_succeeds(shop):
    with shop.start(timedelta(hours=1), relative=True) as shop.time:
        shop.time.advance(minutes=125)

        assert shop.sent == ["01 01:00:00", "01 02:00:00"]
        assert shop.states().count("succeeded") == 2
        assert set(shop.states()) == {"succeeded", "skipped"}


def test_an_own_crontab_follows_celerys_time_zone(shop):
    with shop.start(Times(minute=10, hour=1)) as shop.time:
        shop.time.advance(minutes=75)

    assert shop.sent == ["01 00:10:00"]


def test_a_schedule_is_asked_between_two_minutes_if_it_wants_that(shop):
    with shop.start(Interval(20)) as shop.time:
        shop.time.advance(seconds=125)

    assert [at[:-1] for at in shop.sent] == [
        f"01 00:0{at}" for at in ("1:0", "1:2", "1:4", "2:0", "2:2")
    ]


def test_a_schedule_that_is_always_due_is_sent_as_often_as_it_wants_to_be_asked(shop):
    with shop.start(Answering(lambda _: (True, 600))) as shop.time:
        shop.time.advance(minutes=15)

    assert shop.sent == ["01 00:01:00", "01 00:11:00"]


def test_the_last_run_outlasts_the_node(shop):
    with shop.start(timedelta(hours=1), relative=True) as shop.time:
        shop.time.advance(minutes=61)
        shop.time.outage(minutes=10)
        shop.time.advance(minutes=2)

    assert shop.sent == ["01 01:00:00"]


def test_a_retry_sends_without_asking_again(shop):
    answers = iter([(True, 3600)])
    with shop.start(Answering(lambda _: next(answers))) as shop.time:
        shop.is_broker_down = True
        shop.time.advance(seconds=40)
        shop.is_broker_down = False
        shop.time.advance(minutes=3)

    assert len(shop.sent) == 1


def test_a_failed_send_stays_a_failure_until_its_retry_sends_it(shop):
    with shop.start(Times(minute=2, hour=1)) as shop.time:
        shop.is_broker_down = True
        shop.time.advance(minutes=10)
        shop.is_broker_down = False
        shop.time.advance(minutes=2)
        all_runs = shop.time.perform(shop.app.jobs["sums"].runs())
        (failed,) = [run for run in all_runs if run.state == "failed"]
        assert "succeeded" not in shop.states()

        shop.time.perform(runs.retry(shop.time.services, shop.app.actor, failed.id))
        shop.time.advance(minutes=2)

    assert len(shop.sent) == 1


def test_a_person_sends_an_entry_that_is_not_due(shop):
    with shop.start(Answering(lambda _: (False, 60))) as shop.time:
        shop.time.run_now("sums")

    assert len(shop.sent) == 1


def test_a_schedule_that_raises_fails_its_run_and_sends_nothing(shop):
    with shop.start(Answering(lambda _: 1 / 0)) as shop.time:
        shop.time.advance(minutes=7)

        assert "failed" in shop.states()
    assert shop.sent == []


def test_an_entry_that_can_not_work_fails_with_the_reason(shop):
    with shop.start(0.5) as shop.time:
        shop.time.advance(minutes=1)

        assert shop.states() == ["failed"]
        assert "shorter than a second" in shop.time.last("sums").error
