"""``manage.py scheduled_jobs import celery-beat`` reads django-celery-beat's real tables.

A row is a periodic task in its table. With `--keep-workers`, the row's job sends the task to
Celery's workers. Without that option, the job calls the task.

The project is `support.shop`, whose code declares the jobs `refund`, `report` and `send_orders`.
"""

import re
from datetime import UTC, datetime, timedelta
from functools import partial
from io import StringIO
from types import SimpleNamespace

import pytest
from celery import Celery
from django.core.management import CommandError, call_command
from django.db import connection
from django.test import override_settings

from everbell.django import calls
from everbell.django.client import connect, list_jobs
from support.shop import shop_in

pytestmark = [pytest.mark.environment("django-celery-beat"), pytest.mark.timeout(120)]
TOMORROW = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)


@pytest.fixture(autouse=True, scope="module")
def shop(tmp_path_factory):
    with shop_in(tmp_path_factory.mktemp("shop")) as directory:
        call_command("migrate", verbosity=0)
        yield directory


def import_from(*words):
    """Return what the import prints."""
    out = StringIO()
    call_command("scheduled_jobs", "import", *words, stdout=out)
    return out.getvalue()


def job(name):
    with connect() as client:
        return client.jobs.get(name, project="default")


@pytest.fixture
def celery():
    """An application with the tasks `shop.add` and `shop.mail`, and a broker in memory."""
    app = Celery("shop", broker="memory://")

    @app.task(name="shop.add", shared=False)
    def total(first, second):
        return first + second

    @app.task(name="shop.mail", bind=True, time_limit=2, shared=False)
    def mail(self):
        self.retry(countdown=300)

    return app


@pytest.fixture
def beat(celery):
    """Beat's tables, for one test. `add` creates a row, and `entry` is beat's view of a row."""
    # Without the admin: it would keep these models, and then fail in later tests.
    with override_settings(INSTALLED_APPS=["django_celery_beat"]):
        from django_celery_beat import models
        from django_celery_beat.schedulers import ModelEntry

        kinds = ("Interval", "Crontab", "Solar", "Clocked")
        schedules = [getattr(models, f"{kind}Schedule") for kind in kinds]
        tables = [*schedules, models.PeriodicTasks, models.PeriodicTask]
        with connection.schema_editor() as editor:
            for model in tables:
                editor.create_model(model)
        at_0730 = models.CrontabSchedule.objects.create(minute="30", hour="7", timezone="UTC")
        five_minutes = models.IntervalSchedule.objects.create(every=5, period="minutes")
        sunset = models.SolarSchedule.objects.create(event="sunset", latitude=59, longitude=18)

    yield SimpleNamespace(
        rows=models.PeriodicTask.objects,
        add=partial(models.PeriodicTask.objects.create, task="shop.add"),
        entry=partial(ModelEntry, app=celery),
        at_0730=at_0730,
        five_minutes=five_minutes,
        sunset=sunset,
    )

    with connection.schema_editor() as editor:
        for model in reversed(tables):
            editor.delete_model(model)
    with connect() as client:
        for stored in list_jobs(client):
            if stored.owner == "django-celery-beat":
                client.jobs.delete(stored)


@pytest.fixture
def seven_rows(beat):
    """Only `sums` and `mails` can be imported."""
    beat.add(name="sums", args="[2]", kwargs='{"second": 3}', crontab=beat.at_0730)
    beat.add(name="dusk", solar=beat.sunset, one_off=True)
    beat.add(name="report", interval=beat.five_minutes)
    beat.add(
        name="mails", task="shop.mail", interval=beat.five_minutes, queue="mail", enabled=False
    )
    beat.add(name="old", crontab=beat.at_0730, expires=datetime(2020, 1, 2, tzinfo=UTC))
    beat.add(name="odd", crontab=beat.at_0730, kwargs="[1]")
    beat.add(name="sums ", crontab=beat.at_0730)


def test_a_missing_table_of_celery_beat_is_named(celery):
    with pytest.raises(CommandError, match="has no table django_celery_beat_periodictask"):
        import_from("celery-beat")


def test_a_dry_run_says_what_would_happen_to_each_row(seven_rows):
    printed = import_from("celery-beat", "--dry-run", "--no-keep-workers")

    assert printed.splitlines() == [
        "would be added: sums",
        "would be added: mails",
        "unchanged: 0",
        "note: dusk: not imported, because a solar schedule can't be a one-off task",
        "note: report: not imported, because another job has this name",
        "note: mails: without Celery's workers, its queue has no effect",
        "note: mails: without Celery's workers, its retries start at once, without their delay",
        (
            "note: mails: without Celery's workers, a run times out after 2 s,"
            " but the task is not interrupted"
        ),
        "note: old: not imported, because it expired on 2020-01-02",
        "note: odd: not imported, because its args must be a JSON list, and its kwargs an object",
        "note: sums : not imported, because another job has this name",
        "note: tasks that start other tasks still need Celery's workers",
        "note: stop `celery beat` before the runner starts these jobs, or tasks run twice",
    ]


def test_only_the_first_real_import_adds_jobs(seven_rows):
    import_from("celery-beat", "--dry-run")

    first = import_from("celery-beat", "--keep-workers")
    second = import_from("celery-beat", "--keep-workers")

    assert "added: sums" in first
    assert "unchanged: 2" in second
    not_imported = re.findall(r"^note: (.+): not imported", second, re.MULTILINE)
    assert not_imported == ["dusk", "report", "old", "odd", "sums "]


def test_a_job_gets_the_schedule_state_and_queue_of_its_row(seven_rows):
    import_from("celery-beat")

    assert job("sums").schedule == "30 7 * * *"
    assert job("sums").enabled is True
    assert job("mails").schedule == "@every 300s"
    assert job("mails").enabled is False
    send_options = {"queue": "mail", "headers": {"periodic_task_name": "mails"}}
    assert job("mails").action.args == ("shop.mail", [], {}, send_options)
    assert job("report").schedule != "@every 300s"  # the shop's own job isn't overwritten


def test_a_second_import_changes_only_the_job_of_a_changed_row(beat, seven_rows):
    import_from("celery-beat", "--keep-workers")
    beat.rows.filter(name="mails").update(enabled=True)

    printed = import_from("celery-beat", "--keep-workers")

    assert "changed: mails\nunchanged: 1" in printed


def take_expiry(celery):
    """Take the next message from the broker, and return when it expires, or None."""
    with celery.connection_for_read() as broker, broker.SimpleQueue("celery") as queue:
        message = queue.get(timeout=5)
        message.ack()
    expires = message.headers["expires"]
    return expires and datetime.fromisoformat(expires)


EXPIRIES = [
    pytest.param({"expire_seconds": 60}, id="after a minute"),
    pytest.param({"expires": TOMORROW}, id="at a time"),
]


@pytest.mark.parametrize("expiry", EXPIRIES)
def test_the_message_of_a_job_expires_like_that_of_beat(celery, beat, expiry):
    row = beat.add(name="brief", interval=beat.five_minutes, **expiry)
    import_from("celery-beat", "--keep-workers")

    celery.send_task(row.task, **beat.entry(row).options)
    from_beat = take_expiry(celery)
    calls.run_celery_task(*job("brief").action.args)
    from_job = take_expiry(celery)

    assert from_job is not None
    assert abs(from_job - from_beat) < timedelta(seconds=30)


@pytest.mark.parametrize("expiry", EXPIRIES)
def test_an_expiry_is_not_noted_as_lost_without_workers(beat, expiry):
    beat.add(name="brief", interval=beat.five_minutes, **expiry)
    import_from("celery-beat", "--keep-workers")

    assert "its expires" not in import_from("celery-beat", "--no-keep-workers")


def test_a_one_off_row_that_has_run_gives_a_disabled_job(beat):
    done = beat.add(name="done", interval=beat.five_minutes, one_off=True, total_run_count=1)
    beat.add(name="pending", interval=beat.five_minutes, one_off=True)

    import_from("celery-beat", "--keep-workers")

    assert job("done").enabled is False
    assert job("pending").enabled is True

    # Beat agrees: at its next check, it disables the row instead of sending it.
    assert not beat.entry(done).is_due().is_due
    assert done.enabled is False


def test_a_job_that_changes_from_sending_to_calling_its_task_allows_overlaps(beat):
    beat.add(name="sums", crontab=beat.at_0730)
    import_from("celery-beat", "--keep-workers")

    import_from("celery-beat", "--no-keep-workers")

    assert job("sums").overlap == "allow"


@pytest.mark.parametrize("first_option", ["--keep-workers", "--no-keep-workers"])
def test_an_import_without_an_option_keeps_the_earlier_choice(beat, first_option):
    beat.add(name="sums", crontab=beat.at_0730)
    import_from("celery-beat", first_option)

    assert "unchanged: 1" in import_from("celery-beat")


def test_the_cleanup_of_celery_is_imported_only_with_workers(beat):
    beat.add(name="celery.backend_cleanup", task="celery.backend_cleanup", crontab=beat.at_0730)

    without_workers = import_from("celery-beat", "--no-keep-workers")
    with_workers = import_from("celery-beat", "--keep-workers")

    assert "note: celery.backend_cleanup: not imported, because" in without_workers
    assert "added: celery.backend_cleanup" in with_workers
    assert job("celery.backend_cleanup").schedule == "30 7 * * *"


def test_a_celery_task_runs_in_the_runner_with_its_own_retries():
    app = Celery("shop")
    retry_numbers = []

    # A shared task would be part of every application that later tests create.
    @app.task(name="shop.add", bind=True, autoretry_for=(ConnectionError,), shared=False)
    def add_at_second_try(self, first, second):
        retry_numbers.append(self.request.retries)
        if not self.request.retries:
            raise ConnectionError
        return first + second

    result = calls.run_celery_task("shop.add", [2], {"second": 3})

    assert result == 5
    assert retry_numbers == [0, 1]
