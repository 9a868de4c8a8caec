"""``manage.py scheduled_jobs import`` reads the real tables of other schedulers."""

import pickle
from datetime import UTC, datetime, time, timedelta
from functools import partial
from io import StringIO

import pytest
from django.core.management import CommandError, call_command
from django.db import connection, connections
from django.test import override_settings

from support.shop import shop_in

pytestmark = [pytest.mark.slow, pytest.mark.timeout(120)]


@pytest.fixture(autouse=True, scope="module")
def shop(tmp_path_factory):
    with shop_in(tmp_path_factory.mktemp("shop")) as directory:
        call_command("migrate", verbosity=0)
        yield directory


def bring(*words):
    """Return what the import prints."""
    out = StringIO()
    call_command("scheduled_jobs", "import", *words, stdout=out)
    return out.getvalue()


def job(name):
    from everbell.django.client import connect

    with connect() as client:
        return client.jobs.get(name, project="default")


def test_celery_beat():
    from celery import Celery

    from everbell.django import calls

    celery = Celery("shop", broker="memory://")

    @celery.task(name="shop.add", shared=False)
    def total(first, second):
        return first + second

    @celery.task(name="shop.mail", bind=True, time_limit=2, shared=False)
    def mail(self):
        self.retry(countdown=300)

    with pytest.raises(CommandError, match="has no table django_celery_beat_periodictask"):
        bring("celery-beat")
    # Without the admin: it would keep these models, and then fail in later tests.
    with override_settings(INSTALLED_APPS=["django_celery_beat"]):
        from django_celery_beat import models

        kinds = ("Interval", "Crontab", "Solar", "Clocked")
        schedules = [getattr(models, f"{kind}Schedule") for kind in kinds]
        with connection.schema_editor() as editor:
            for one in (*schedules, models.PeriodicTasks, models.PeriodicTask):
                editor.create_model(one)
        add = models.PeriodicTask.objects.create
        crontab = models.CrontabSchedule.objects.create(minute="30", hour="7", timezone="UTC")
        interval = models.IntervalSchedule.objects.create(every=5, period="minutes")
        solar = models.SolarSchedule.objects.create(event="sunset", latitude=59, longitude=18)
        add(name="sums", task="shop.add", args="[2]", kwargs='{"second": 3}', crontab=crontab)
        add(name="dusk", task="shop.add", solar=solar)
        add(name="report", task="shop.add", interval=interval)
        queued = add(name="mails", task="shop.mail", interval=interval, queue="mail", enabled=False)
        add(name="old", task="shop.add", crontab=crontab, expires=datetime(2020, 1, 2, tzinfo=UTC))
        add(name="odd", task="shop.add", crontab=crontab, kwargs="[1]")
        add(name="sums ", task="shop.add", crontab=crontab)
    assert bring("celery-beat", "--dry-run").splitlines() == [
        "would be added: sums",
        "would be added: mails",
        "unchanged: 0",
        "note: dusk: not imported, because the time of sunset changes every day",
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
    assert "added: sums" in bring("celery-beat", "--keep-workers")
    assert "unchanged: 2" in bring("celery-beat", "--keep-workers")
    assert job("sums").schedule == "30 7 * * *"
    assert job("sums").enabled is True
    found = job("mails")
    assert found.schedule == "@every 300s"
    assert found.enabled is False
    options = {"queue": "mail", "headers": {"periodic_task_name": "mails"}}
    assert found.action.args == ("shop.mail", [], {}, options)
    assert job("report").schedule != "@every 300s"
    models.PeriodicTask.objects.filter(id=queued.id).update(enabled=True)
    assert "changed: mails\nunchanged: 1" in bring("celery-beat", "--keep-workers")

    # The rest compares with what beat does with the same rows.
    with override_settings(INSTALLED_APPS=["django_celery_beat"]):
        from django_celery_beat.schedulers import ModelEntry

    end = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
    brief = add(name="brief", task="shop.add", interval=interval, expire_seconds=60)
    ending = add(name="ending", task="shop.add", interval=interval, expires=end)
    done = add(name="done", task="shop.add", interval=interval, one_off=True, total_run_count=1)
    add(name="pending", task="shop.add", interval=interval, one_off=True)
    bring("celery-beat", "--keep-workers")
    for row in (brief, ending):
        options = ModelEntry(row, celery).options
        from_beat = sent_expiry(celery, partial(celery.send_task, row.task, **options))
        from_job = sent_expiry(celery, partial(calls.run_celery_task, *job(row.name).action.args))
        assert from_job is not None
        assert abs(from_job - from_beat) < timedelta(seconds=30)
    assert not ModelEntry(done, celery).is_due().is_due
    assert job("done").enabled is False
    assert job("pending").enabled is True
    assert done.enabled is False
    assert True is True
    assert "its expires" not in bring("celery-beat")
    assert job("sums").overlap == "allow"

    cleanup = "celery.backend_cleanup"
    add(name=cleanup, task=cleanup, crontab=crontab)
    assert f"note: {cleanup}: not imported, because" in bring("celery-beat")
    printed = bring("celery-beat", "--keep-workers")
    assert f"added: {cleanup}" in printed
    for row in models.PeriodicTask.objects.all():
        assert f"note: {row.name}: not imported" in printed or job(row.name)


def sent_expiry(celery, send):
    """Return when the message that ``send`` publishes expires, or None."""
    send()
    with celery.connection_for_read() as broker, broker.SimpleQueue("celery") as queue:
        message = queue.get(timeout=5)
        message.ack()
    expires = message.headers["expires"]
    return expires and datetime.fromisoformat(expires)


def test_a_celery_task_runs_in_the_runner():
    from celery import Celery

    from everbell.django import calls

    app = Celery("shop")
    tried = []

    # A shared task would be part of every application that later tests create.
    @app.task(name="shop.add", bind=True, autoretry_for=(ConnectionError,), shared=False)
    def add(self, first, second):
        tried.append(self.request.retries)
        if not self.request.retries:
            raise ConnectionError
        return first + second

    assert calls.run_celery_task("shop.add", [2], {"second": 3}) == 5
    assert tried == [0, 1]


def test_apscheduler():
    from apscheduler.schedulers.background import BackgroundScheduler

    scheduler = BackgroundScheduler(timezone="UTC")
    defaults = {"misfire_grace_time": 1, "coalesce": True, "max_instances": 1}
    defaults["next_run_time"] = soon = datetime.now(UTC).replace(
        second=7, microsecond=0
    ) + timedelta(hours=3)
    rows = []
    for name, trigger, options in (
        ("daily", "interval", {"days": 1, "args": ["${secret.X}"]}),
        ("dated", "interval", {"days": 1, "args": [[soon.date()]]}),
        ("once", "date", {"args": [1]}),
        ("past", "date", {"args": [1], "next_run_time": soon - timedelta(days=1)}),
    ):
        added = scheduler.add_job("operator:index", trigger, id=name, **defaults | options)
        rows.append((name, pickle.dumps(added.__getstate__())))
    rows.append(("torn", pickle.dumps({"trigger": None})))
    for name, args in (("count", [5]), ("odd", [scheduler.timezone, object()])):
        added = scheduler.add_job("operator:index", "cron", [5], id=name, hour=4, **defaults)
        rows.append((name, pickle.dumps({**added.__getstate__(), "args": args})))
    with connection.cursor() as cursor:
        cursor.execute(
            "CREATE TABLE apscheduler_jobs"
            " (id varchar(191) PRIMARY KEY, next_run_time float, job_state blob NOT NULL)"
        )
        cursor.executemany("INSERT INTO apscheduler_jobs VALUES (%s, NULL, %s)", rows)
    assert bring("apscheduler").splitlines() == [
        "added: count",
        "added: daily",
        "added: once",
        "unchanged: 0",
        f"note: count: its next run was moved to {soon:%F %R} UTC, but now follows its schedule",
        "note: dated: not imported, because an argument of type date is not a JSON value",
        "note: odd: not imported, because it contains builtins.object, which isn't a plain value",
        (
            "note: past: not imported, because its schedule has no future slot,"
            " so the job would never run"
        ),
        "note: torn: not imported, because it can't be read: KeyError('args')",
    ]
    assert job("daily").next_run == soon
    assert job("once").next_run == soon
    found = job("count")
    assert found.schedule == "0 4 * * *"
    assert found.action.args == ("operator:index", [5], {})
    assert "unchanged: 3" in bring("apscheduler")


def test_pgeu_system(postgres_server):
    """Its tables need PostgreSQL; the project's own database may be another one."""
    own = connections.databases["default"]
    connections.databases["old"] = {
        **own,
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "127.0.0.1",
        "PORT": postgres_server.port,
        "NAME": postgres_server.new_database(),
        "USER": "postgres",
    }
    try:
        with connections["old"].cursor() as cursor:
            cursor.execute("""
                CREATE TABLE scheduler_scheduledjob (
                    command varchar(100) UNIQUE, enabled boolean, notifyonsuccess boolean,
                    override_times time[], override_interval interval
                );
                CREATE TABLE scheduler_schedulerconfig (id int, hold_all_jobs boolean);
                CREATE TABLE scheduler_jobhistory (id int);
                INSERT INTO scheduler_schedulerconfig VALUES (1, true);
                INSERT INTO scheduler_jobhistory VALUES (1), (2);
            """)
            cursor.executemany(
                "INSERT INTO scheduler_scheduledjob VALUES (%s, %s, %s, %s, %s)",
                [
                    ("gone", True, False, None, None),
                    ("refund", False, True, None, timedelta(hours=1, seconds=5)),
                    ("send_orders", True, False, [time(2), time(14, 30)], None),
                ],
            )
        assert "would be changed: refund" in bring("pgeu-system", "--database=old", "--dry-run")
        assert bring("pgeu-system", "--database=old").splitlines() == [
            "changed: refund",
            "changed: send_orders",
            "unchanged: 0",
            "note: gone: not imported, because no command declares this job",
            "note: all jobs were held, and stay held: see `manage.py scheduled_jobs release`",
            "note: 2 earlier runs stay in the table scheduler_jobhistory",
        ]
        assert "unchanged: 2" in bring("pgeu-system", "--database=old")
    finally:
        connections["old"].close()
        del connections.databases["old"]
    refund, orders = job("refund"), job("send_orders")
    assert refund.override == "interval 01:00:05"
    assert refund.enabled is False
    assert refund.tags == ("mail-output",)
    assert orders.override == "times 02:00:00,14:30:00"
    assert orders.enabled is True


def test_an_unknown_database_is_explained():
    with pytest.raises(CommandError, match=r"invalid choice: 'olt'.*default"):
        bring("apscheduler", "--database", "olt")


def test_times_are_local_in_a_project_without_time_zones():
    from django.contrib.auth.models import User

    from everbell.django.importing import _rows

    with override_settings(USE_TZ=False):
        User.objects.create(username="anna", date_joined="2026-07-01 12:00")
        (row,) = _rows("default", "auth_user", "SELECT date_joined FROM auth_user")
    assert row["date_joined"] == datetime(2026, 7, 1, 10, tzinfo=UTC)
