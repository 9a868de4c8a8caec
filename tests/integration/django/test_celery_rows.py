"""Jobs imported from django-celery-beat send what beat's own scheduler sends for their rows."""

import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from decimal import Decimal
from io import StringIO
from types import SimpleNamespace

import pytest
from celery import Celery
from celery.beat import Scheduler
from django.core.management import call_command
from django.db import connection
from django.test import override_settings
from kombu.utils.json import dumps

from everbell.django import calls
from everbell.django.client import connect
from everbell.django.registry import project_jobs
from support.shop import shop_in

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(120),
    # Celery deprecates a queue in the decorator, but still obeys it.
    pytest.mark.filterwarnings("ignore::celery.exceptions.CDeprecationWarning"),
]
TYPED = [Decimal("1.5"), date(2020, 1, 2)]


@pytest.fixture(scope="module")
def beat(tmp_path_factory):
    with shop_in(tmp_path_factory.mktemp("shop")):
        call_command("migrate", verbosity=0)
        with override_settings(INSTALLED_APPS=["django_celery_beat"]):
            from django_celery_beat import models, schedulers

            kinds = ("Interval", "Crontab", "Solar", "Clocked")
            schedules = [getattr(models, f"{kind}Schedule") for kind in kinds]
            with connection.schema_editor() as editor:
                for model in (*schedules, models.PeriodicTasks, models.PeriodicTask):
                    editor.create_model(model)
        interval = models.IntervalSchedule.objects.create(every=5, period="minutes")

        def add(name, **fields):
            rows = models.PeriodicTask.objects
            return rows.create(name=name, task="bill", interval=interval, **fields)

        yield SimpleNamespace(add=add, entry=schedulers.ModelEntry)


@pytest.fixture
def celery(beat, monkeypatch):
    app = Celery("shop", broker="memory://")

    @app.task(name="bill", queue="heavy", priority=6, expires=40, shared=False)
    def bill(amount, day):
        return [amount, day]

    monkeypatch.setitem(sys.modules, "billing", SimpleNamespace(app=app))
    project_jobs.cache_clear()
    yield app
    project_jobs.cache_clear()


def bring(*words):
    out = StringIO()
    call_command("scheduled_jobs", "import", "celery-beat", *words, stdout=out)
    return out.getvalue()


def job(name):
    with connect() as client:
        return client.jobs.get(name, project="default")


def received(celery, queue_name):
    """Return the next message, without its ids and the instant of its expiry."""
    with celery.connection_for_read() as broker, broker.SimpleQueue(queue_name) as queue:
        message = queue.get(timeout=5)
        message.ack()
    return {
        "body": message.decode(),
        "headers": message.headers | dict.fromkeys(["id", "root_id", "expires"]),
        "priority": message.properties["priority"],
        "expiration": message.properties["expiration"],
    }


@pytest.mark.filterwarnings("ignore::celery.exceptions.AlwaysEagerIgnored")
@pytest.mark.parametrize("obstacle", ["none", "eager", "arguments", "import", "serializer"])
@pytest.mark.parametrize("options", [{}, {"queue": "own", "priority": 0, "expire_seconds": 90}])
def test_a_job_sends_the_message_of_beat(beat, celery, obstacle, options):
    queue = options.get("queue", "heavy")
    args = [] if obstacle == "arguments" else TYPED
    row = beat.add(f"{obstacle} {queue}", args=dumps(args), **options)
    celery.tasks["bill"].typing = False
    Scheduler(celery, lazy=True).apply_async(beat.entry(row, celery), advance=False)
    expected = received(celery, queue)
    celery.tasks["bill"].typing = True
    celery.conf.task_always_eager = obstacle == "eager"
    celery.conf.imports = ["only_on_workers"] if obstacle == "import" else []
    celery.tasks["bill"].serializer = "only_on_workers" if obstacle == "serializer" else "json"

    bring("--keep-workers")
    calls.run_celery_task(*job(row.name).action.args)

    assert received(celery, queue) == expected


def test_a_thread_calls_the_named_application_with_typed_arguments(beat, celery):
    beat.add("typed", args=dumps(TYPED))
    bring()
    other = Celery("other", broker="memory://")

    with (
        override_settings(SCHEDULED_JOBS_CELERY="billing.app"),
        ThreadPoolExecutor(initializer=other.set_current) as threads,
    ):
        result = threads.submit(calls.run_celery_task, *job("typed").action.args).result()

    assert result == TYPED


def test_only_new_jobs_get_the_retries_of_a_send(beat, celery):
    beat.add("stored")
    bring("--keep-workers")
    with connect() as client:
        before = client.jobs.change(job("stored"), {"retry": None, "overlap": "allow"})
    beat.add("new")

    bring("--keep-workers")

    assert "\nchanged" not in "\n" + bring("--keep-workers")
    assert job("stored").retry == before.retry
    assert job("stored").overlap == "allow"
    assert job("new").retry.max == 18
    assert job("new").overlap == "skip"


def test_entries_without_a_row_are_named(beat, celery):
    beat.add("both")
    entry = {"task": "bill", "schedule": 60}
    celery.conf.beat_schedule = {"both": entry, "coded": entry}

    assert "only in the code aren't imported: 'coded';" in bring("--keep-workers")


@pytest.mark.parametrize("is_migrated", [False, True])
def test_a_declared_row_gives_only_its_disabled_state(beat, celery, is_migrated):
    rows = [beat.add(f"{is_migrated} {enabled}", enabled=enabled) for enabled in (False, True)]
    celery.conf.beat_schedule = {row.name: {"task": "bill", "schedule": 60} for row in rows}

    with override_settings(SCHEDULED_JOBS_CELERY="billing.app"):
        if is_migrated:
            call_command("migrate", verbosity=0)
        assert f"would be changed: {rows[0].name}" in bring("--keep-workers", "--dry-run")
        assert f"changed: {rows[0].name}" in bring("--keep-workers")
        call_command("migrate", verbosity=0)

    for row in rows:
        assert job(row.name).schedule == "@every 60s"
        assert job(row.name).enabled == row.enabled
