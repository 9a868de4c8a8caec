"""Jobs imported from django-celery-beat send what beat's own scheduler sends for their rows.

A row is a periodic task in django-celery-beat's table. The tests share the table, so their rows
have different names. With `--keep-workers`, a job sends its task to the broker, which is in memory.
Without that option, the job calls the task.
"""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from decimal import Decimal
from io import StringIO
from types import SimpleNamespace

import pytest
from celery import Celery
from celery.beat import Scheduler
from celery.schedules import BaseSchedule
from django.core.management import call_command
from django.db import connection
from django.test import override_settings
from kombu.utils.json import dumps

from everbell.django import calls
from everbell.django.client import connect
from everbell.django.registry import project_jobs
from everbell.domain.run_input import RunInput
from everbell.integrations.job import RunHandle
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import runs
from support.shop import shop_in

pytestmark = [
    pytest.mark.environment("django-celery-beat"),
    pytest.mark.slow,
    pytest.mark.timeout(120),
    # Celery deprecates a queue in the decorator, but still obeys it.
    pytest.mark.filterwarnings("ignore::celery.exceptions.CDeprecationWarning"),
]
TYPED_ARGS = [Decimal("1.5"), date(2020, 1, 2)]


@pytest.fixture(scope="module")
def beat(tmp_path_factory):
    """`add` creates a row that sends `bill` every 5 minutes. `entry` is beat's view of a row."""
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
            when = {} if "solar" in fields else {"interval": interval}
            return rows.create(name=name, task="bill", **when, **fields)

        sunset = models.SolarSchedule.objects.create(event="sunset", latitude=59, longitude=18)
        yield SimpleNamespace(add=add, sunset=sunset, entry=schedulers.ModelEntry)


@pytest.fixture
def celery(beat, monkeypatch):
    """The application `billing.app`, whose task `bill` has its own options for sending."""
    app = Celery("shop", broker="memory://")

    @app.task(name="bill", queue="heavy", priority=6, expires=40, shared=False)
    def bill(amount, day):
        return [amount, day]

    monkeypatch.setitem(sys.modules, "billing", SimpleNamespace(app=app))
    project_jobs.cache_clear()
    yield app
    project_jobs.cache_clear()


def import_rows(*words):
    """Import all rows, and return what the command prints."""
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


def message_of_beat(beat, celery, row, queue):
    """Let beat's scheduler send a row, without Celery's check of the arguments."""
    celery.tasks["bill"].typing = False
    Scheduler(celery, lazy=True).apply_async(beat.entry(row, celery), advance=False)
    celery.tasks["bill"].typing = True
    return received(celery, queue)


def change_nothing(celery):
    pass


def make_tasks_eager(celery):
    """An eager task runs in the process that should send it."""
    celery.conf.task_always_eager = True


def import_a_module_that_only_workers_have(celery):
    celery.conf.imports = ["only_on_workers"]


def use_a_serializer_that_only_workers_have(celery):
    celery.tasks["bill"].serializer = "only_on_workers"


@pytest.mark.filterwarnings("ignore::celery.exceptions.AlwaysEagerIgnored")
@pytest.mark.parametrize(
    ("configure_runner", "args"),
    [
        pytest.param(change_nothing, TYPED_ARGS, id="ordinary task"),
        pytest.param(make_tasks_eager, TYPED_ARGS, id="eager task"),
        pytest.param(change_nothing, [], id="missing arguments"),
        pytest.param(import_a_module_that_only_workers_have, TYPED_ARGS, id="missing module"),
        pytest.param(use_a_serializer_that_only_workers_have, TYPED_ARGS, id="missing serializer"),
    ],
)
@pytest.mark.parametrize(
    ("options", "queue"),
    [
        pytest.param({}, "heavy", id="task options"),
        pytest.param(
            {"queue": "own", "priority": 0, "expire_seconds": 90}, "own", id="row options"
        ),
    ],
)
def test_a_job_sends_the_message_of_beat_even_if_celery_would_not_send_it_here(
    beat, celery, request, configure_runner, args, options, queue
):
    row = beat.add(request.node.callspec.id, args=dumps(args), **options)
    expected = message_of_beat(beat, celery, row, queue)
    configure_runner(celery)

    import_rows("--keep-workers")
    calls.run_celery_task(*job(row.name).action.args)

    assert received(celery, queue) == expected


def test_a_solar_row_is_sent_when_celery_says_that_it_is_due(beat, celery, monkeypatch):
    answers = iter([(False, 0), (True, 3600)])

    class Solar(BaseSchedule):
        """Celery's own class needs the package ephem."""

        def __init__(self, event, latitude, longitude, app):
            super().__init__(app=app)
            assert f"{event} at {latitude} {longitude}" == "sunset at 59.0 18.0"

        def is_due(self, _last_run_at):
            return next(answers, (False, 3600))

    async def ask_twice():
        async with project_jobs().running() as app:
            stored = await jobs.find(app.services, app.actor, "dusk", "default")
            for _ in range(2):
                extra = RunInput(kwargs={"is_extra": True})
                run = await runs.trigger(app.services, stored, given=extra)
                await RunHandle(app, run.key).wait(30)

    beat.add("dusk", solar=beat.sunset, args="[1, 2]", queue="dusk")
    import_rows("--keep-workers")
    monkeypatch.setattr("celery.schedules.solar", Solar)

    with override_settings(SCHEDULED_JOBS_CELERY="billing.app"):
        asyncio.run(ask_twice())

    with celery.connection_for_read() as broker, broker.SimpleQueue("dusk") as queue:
        assert queue.qsize() == 1


def test_a_thread_calls_the_named_application_with_typed_arguments(beat, celery):
    beat.add("typed", args=dumps(TYPED_ARGS))
    import_rows("--no-keep-workers")
    other = Celery("other", broker="memory://")

    with (
        override_settings(SCHEDULED_JOBS_CELERY="billing.app"),
        ThreadPoolExecutor(initializer=other.set_current) as threads,
    ):
        result = threads.submit(calls.run_celery_task, *job("typed").action.args).result()

    assert result == TYPED_ARGS


def changed_lines(printed):
    """Return the lines in which an import names the jobs that it has changed."""
    return [line for line in printed.splitlines() if line.startswith("changed")]


def test_a_new_job_gets_the_retries_of_a_send_and_keeps_them(beat, celery):
    beat.add("new")

    import_rows("--keep-workers")
    second_import = import_rows("--keep-workers")

    assert changed_lines(second_import) == []
    assert job("new").retry.max == 18  # enough for a broker that is down for about four minutes
    assert job("new").overlap == "skip"


def test_later_imports_keep_the_retries_and_overlap_that_a_person_has_set(beat, celery):
    beat.add("stored")
    import_rows("--keep-workers")
    with connect() as client:
        edited = client.jobs.change(job("stored"), {"retry": None, "overlap": "allow"})

    import_rows("--keep-workers")
    third_import = import_rows("--keep-workers")

    assert changed_lines(third_import) == []
    assert job("stored").retry == edited.retry
    assert job("stored").overlap == "allow"


def test_entries_without_a_row_are_named(beat, celery):
    beat.add("both")
    entry = {"task": "bill", "schedule": 60}
    celery.conf.beat_schedule = {"both": entry, "coded": entry}

    assert "only in the code aren't imported: 'coded';" in import_rows("--keep-workers")


@pytest.mark.parametrize("earlier_migrates", [0, 1], ids=["jobs not stored yet", "jobs stored"])
def test_a_row_that_the_code_declares_gives_only_its_disabled_state(beat, celery, earlier_migrates):
    disabled = beat.add(f"disabled {earlier_migrates}", enabled=False).name
    enabled = beat.add(f"enabled {earlier_migrates}", enabled=True).name
    each_minute = {"task": "bill", "schedule": 60}
    celery.conf.beat_schedule = {disabled: each_minute, enabled: each_minute}

    with override_settings(SCHEDULED_JOBS_CELERY="billing.app"):
        for _ in range(earlier_migrates):
            call_command("migrate", verbosity=0)
        dry_run = import_rows("--keep-workers", "--dry-run")
        real_import = import_rows("--keep-workers")
        call_command("migrate", verbosity=0)

    assert f"would be changed: {disabled}" in dry_run
    assert f"changed: {disabled}" in real_import
    assert job(disabled).enabled is False
    assert job(enabled).enabled is True
    assert job(disabled).schedule == "@every 60s"
    assert job(enabled).schedule == "@every 60s"
