"""Everbell in place of Celery beat: sends, job names, and an application that fails to load.

Each *entry* of a beat schedule becomes a job, whose runs send the entry's task to the broker. The
broker is in memory, unless it is *silent*: a socket that takes connections but never responds.
`RETRY = 0` makes a failed send final. Tests use the real clock, except inside `freeze`.
"""

import contextlib
import socket
import threading
from datetime import UTC, datetime, timedelta
from time import monotonic
from types import SimpleNamespace
from uuid import uuid4

import pytest
import sentry_sdk
from celery import Celery, Task, _state, current_app
from celery.beat import Scheduler
from celery.schedules import crontab
from celery.signals import beat_init
from sentry_sdk.integrations.celery import CeleryIntegration

from everbell import Everbell
from everbell.integrations.celery import jobs as celery_jobs
from everbell.integrations.celery import sending
from everbell.integrations.sync import StoredJobs
from everbell.services.jobs import set_enabled
from everbell.testing.kit import freeze
from support.eventually import eventually

pytestmark = pytest.mark.environment("celery")
DAILY = {"task": "shop.add", "schedule": timedelta(days=1)}
SECRET = "s3cr3tW0rd4f9a8c1e77"


@pytest.fixture(autouse=True)
def _own_home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(_state._tls, "current_app", None)
    monkeypatch.setattr(_state, "default_app", None)


def nothing():
    """Stand in for a task."""


def new_celery(entries, name="shop", broker="memory://", **settings):
    celery = Celery(name, broker=broker, fixups=[], set_as_current=False)
    celery.conf.update(beat_schedule=entries, task_default_queue=uuid4().hex, **settings)
    return celery


def following(*applications, **settings):
    """Return a program that has a job for each entry of these Celery applications."""
    app = Everbell("shop", settings={"node.heartbeat": 0.1, **settings})
    for celery in applications:
        app.add_celery(celery)
    return app


def received(celery):
    """Take all messages from the broker, and return their headers."""
    with celery.connection() as broker, broker.SimpleQueue(celery.conf.task_default_queue) as queue:
        return [queue.get_nowait().headers for _ in range(queue.qsize())]


async def run_job(app, name):
    """Return the result of a manual run, which for a send is the task's id. A failure raises."""
    handle = await app.jobs[name].run_now()
    return await handle.result(60)


async def enabled_names(app):
    stored = StoredJobs(app.services, app.name, app.project)
    return {job.name async for job in stored.declared() if job.enabled}


def count_new_connections(listener):
    """Return how many connections a socket has received since the last call."""
    listener.setblocking(False)
    count = 0
    with contextlib.suppress(BlockingIOError):
        while True:
            listener.accept()[0].close()
            count += 1
    return count


# --- sending --------------------------------------------------------------------------------------


async def test_blocked_sends_delay_no_other_work_and_a_cancelled_one_is_dropped():
    may_send = threading.Event()

    class Blocked(Task):
        def apply_async(self, *args, **options):
            may_send.wait(120)
            return super().apply_async(*args, **options)

    celery = new_celery({f"sums{number}": DAILY for number in range(5)})
    celery.task(name="shop.add", base=Blocked, shared=False)(nothing)
    app = following(celery, new_celery({"other": DAILY}), **{"python.threads": 1})
    app.add(lambda: "done", name="own")

    async with app.running():
        *kept, last = [await app.jobs[f"sums{number}"].run_now() for number in range(5)]
        try:
            # While five sends are blocked, an ordinary job and another application's send work.
            assert await run_job(app, "own") == "done"
            assert await run_job(app, "other")

            # The last send still waits for a thread, and is cancelled.
            await last.cancel()
            last_run = await last.wait(60)
            assert last_run.state == "cancelled"
        finally:
            may_send.set()
        for handle in kept:
            await handle.result(60)

    assert len(received(celery)) == 4


async def test_queued_sends_do_not_each_wait_for_a_silent_broker(monkeypatch):
    monkeypatch.setattr(celery_jobs, "RETRY", 0)
    monkeypatch.setattr(sending, "SHARED_FAILURE_S", 600)  # a timeout also fails all later sends
    monkeypatch.setattr(sending, "SOCKET_TIMEOUT_S", 0.5)
    eight_entries = {f"sums{number}": DAILY for number in range(8)}
    with socket.create_server(("127.0.0.1", 0), backlog=64) as silent:
        broker = f"amqp://127.0.0.1:{silent.getsockname()[1]}"
        app = following(new_celery(eight_entries, broker=broker, broker_connection_timeout=0.5))

        async with app.running():
            handles = [await job.run_now() for job in app.jobs.values()]
            states = {(await handle.wait(60)).state for handle in handles}

        assert states == {"failed"}
        assert count_new_connections(silent) < 8


@pytest.mark.parametrize("strategy", ["round-robin", "shuffle"])
async def test_a_silent_broker_is_skipped_for_a_while_and_then_tried_first(
    monkeypatch, caplog, strategy
):
    monkeypatch.setattr(celery_jobs, "RETRY", 0)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        celery = new_celery(
            {"sums": DAILY},
            broker_write_url=f"amqp://shop:hidden@127.0.0.1:{silent.getsockname()[1]};memory://",
            broker_connection_timeout=0.3,
            broker_failover_strategy=strategy,
        )
        async with following(celery).running() as app:
            # Of three sends, only one tries the silent broker. The warning hides its password.
            for _ in range(3):
                await run_job(app, "sums")
            assert count_new_connections(silent) == 1
            assert caplog.text.count("for 30 seconds, tasks go to the other brokers") == 1
            assert "hidden" not in caplog.text

            # 30 seconds later, a fourth send tries it again.
            later = SimpleNamespace(monotonic=lambda: monotonic() + 30)
            monkeypatch.setattr(sending, "time", later)
            await run_job(app, "sums")
            assert count_new_connections(silent) == 1

    # All four tasks have reached the second broker.
    celery.conf.broker_write_url = None
    assert len(received(celery)) == 4


async def test_a_silent_broker_is_still_tried_if_the_others_fail(monkeypatch):
    monkeypatch.setattr(celery_jobs, "RETRY", 0)
    monkeypatch.setattr(sending, "SHARED_FAILURE_S", 0)
    with socket.create_server(("127.0.0.1", 0)) as silent, socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        brokers = [f"amqp://127.0.0.1:{server.getsockname()[1]}" for server in (silent, refusing)]
        celery = new_celery({"sums": DAILY}, broker=brokers, broker_connection_timeout=0.3)

        async with following(celery).running() as app:
            for _ in range(2):
                handle = await app.jobs["sums"].run_now()
                run = await handle.wait(60)

                assert run.state == "failed"
                assert count_new_connections(silent) == 1


@pytest.mark.parametrize("has_result", [True, False], ids=["a result", "no result"])
def test_celery_before_5_3_4_sends_a_task_once(monkeypatch, has_result):
    def apply_and_read_id(scheduler, entry, producer=None):
        """Like those versions, expect every result to have an id."""
        return scheduler.apply_async(entry, producer=producer, advance=False).id

    class Sums(Task):
        def apply_async(self, *args, **options):
            sent = super().apply_async(*args, **options)
            return sent if has_result else None

    monkeypatch.setattr(Scheduler, "apply_entry", apply_and_read_id)
    celery = new_celery({"sums": {"task": "shop.add", "schedule": crontab(minute=30, hour=7)}})
    celery.task(name="shop.add", base=Sums, shared=False)(nothing)

    with freeze(following(celery), "2026-03-01T07:29:00Z") as time:
        time.advance(minutes=10)
        run = time.last("sums")

    assert len(received(celery)) == 1
    assert run.state == "succeeded"


async def test_a_send_sees_its_own_celery_application_and_other_jobs_see_the_first():
    application_by_task = {}
    applications = [new_celery({name: {**DAILY, "task": name}}, name) for name in ("one", "two")]
    for celery in applications:

        class Looking(Task):
            def apply_async(self, *_args, **_options):
                application_by_task[self.name] = current_app.main

        celery.task(name=celery.main, base=Looking, shared=False)(nothing)
    app = following(*applications)
    app.add(lambda: current_app.main, name="own")

    async with app.running():
        for name in ("one", "two", "one"):
            await run_job(app, name)
        assert await run_job(app, "own") == "one"

    assert application_by_task == {"one": "one", "two": "two"}


async def test_sentrys_monitor_gets_a_check_in_for_each_send(monkeypatch):
    check_ins = []

    class Recording(sentry_sdk.transport.Transport):
        def capture_envelope(self, envelope):
            check_ins.extend(it.payload.json for it in envelope.items if it.type == "check_in")

    monkeypatch.setattr(Scheduler, "apply_entry", Scheduler.apply_entry)  # Sentry replaces it
    options = {"default_integrations": False, "auto_enabling_integrations": False}
    integrations = [CeleryIntegration(monitor_beat_tasks=True)]
    sentry_sdk.init(
        "http://k@127.0.0.1/1", transport=Recording, integrations=integrations, **options
    )
    celery = new_celery({"sums": DAILY})
    try:
        async with following(celery).running() as app:
            await run_job(app, "sums")
            await run_job(app, "sums")
    finally:
        sentry_sdk.get_global_scope().set_client(None)

    monitors = [check_in["monitor_slug"] for check_in in check_ins]
    check_in_ids = [check_in["check_in_id"] for check_in in check_ins]
    ids_in_messages = [message["sentry-monitor-check-in-id"] for message in received(celery)]
    assert monitors == ["sums", "sums"]
    assert ids_in_messages == check_in_ids


async def test_the_log_names_the_handlers_of_beat_init_that_are_not_called(caplog):
    def write_ready_file(**_):
        raise AssertionError

    beat_init.connect(write_ready_file)
    try:
        async with following(new_celery({})).running():
            assert "write_ready_file" in caplog.text
    finally:
        beat_init.disconnect(write_ready_file)


@pytest.mark.parametrize("deadline_s", [None, 10, 60])
def test_a_late_crontab_is_sent_if_beat_would_send_it(deadline_s):
    """The node is down at 07:30, and returns 38 seconds later. Celery itself is the reference."""
    back = datetime(2026, 3, 1, 7, 30, 38, tzinfo=UTC)
    entry = {"task": "shop.add", "schedule": crontab(minute=30, hour=7)}
    celery = new_celery({"sums": entry}, beat_cron_starting_deadline=deadline_s)
    of_beat = crontab(minute=30, hour=7, app=celery, nowfun=lambda: back)

    with freeze(following(celery), "2026-03-01T07:00:00Z") as time:
        time.outage(minutes=30, seconds=38)
        time.advance(minutes=5)

    would_beat_send = of_beat.is_due(last_run_at=back - timedelta(hours=1)).is_due
    assert len(received(celery)) == int(would_beat_send)


def test_a_run_that_waits_for_the_broker_beyond_the_deadline_fails(monkeypatch):
    entry = {"task": "shop.add", "schedule": crontab(minute=30, hour=7)}
    celery = new_celery({"sums": entry}, beat_cron_starting_deadline=5)

    with freeze(following(celery), "2026-03-01T07:29:00Z") as time:
        # Connecting fails until 07:30:30, which is 25 seconds after the deadline.
        with monkeypatch.context() as outage:
            outage.setattr(sending, "_connection", lambda _: 1 / 0)
            time.advance(seconds=90)
        time.advance(seconds=30)
        run = time.last("sums")

    assert run.state == "failed"
    assert received(celery) == []


# --- an application that fails to load ------------------------------------------------------------


async def test_a_schedule_that_failed_to_load_follows_without_a_restart(tmp_path, monkeypatch):
    monkeypatch.setattr(celery_jobs, "RELOAD_S", 0.1)
    async with following(new_celery({"sums": DAILY, "removed": DAILY})).running():
        pass
    missing_module = f"tasks_{uuid4().hex}"
    celery = new_celery({"sums": DAILY, "new": DAILY}, imports=[missing_module])

    async with following(celery, **{"node.lease": 1}).running() as app:
        assert app.jobs == {}

        (tmp_path / f"{missing_module}.py").touch()

        async def is_followed():
            return await enabled_names(app) == {"sums", "new"}

        await eventually(is_followed, within_s=60, poll_s=0.05)
        assert await run_job(app, "sums")


async def test_the_entries_of_a_handler_follow_when_its_service_is_back(monkeypatch):
    monkeypatch.setattr(celery_jobs, "RELOAD_S", 0.1)
    celery = new_celery({"sums": DAILY})
    is_up = threading.Event()

    @celery.on_after_finalize.connect
    def add_entries(sender, **_):
        if not is_up.is_set():
            raise ConnectionError("no database")
        sender.add_periodic_task(3600, sender.signature("shop.add"), name="added")

    async with following(celery).running() as app:
        assert await run_job(app, "sums")
        is_up.set()

        async def is_followed():
            return await enabled_names(app) == {"sums", "added"}

        await eventually(is_followed, within_s=60, poll_s=0.05)
        assert await run_job(app, "added")


# --- secrets --------------------------------------------------------------------------------------
# Celery names an unnamed entry after its call: `shop.sync(token='...')`. If that shows a secret,
# the job gets a safe name instead: `shop.sync(...) ` and a digest of the entry's name.


@pytest.mark.parametrize(
    ("args", "kwargs"),
    [([f"postgresql://report:{SECRET}@db/stats"], {}), ([], {"token": SECRET}), ([SECRET], {})],
    ids=["in a URL", "keyword", "positional"],
)
async def test_a_new_job_does_not_show_secret_arguments(caplog, args, kwargs):
    caplog.set_level("INFO")
    celery = new_celery({})
    celery.add_periodic_task(3600, celery.signature("shop.sync", args, kwargs))

    async with following(celery).running() as app:
        [name] = await enabled_names(app)
        handle = await app.jobs[name].run_now()
        await handle.result(60)
        output = await handle.output()

    assert name.startswith("shop.sync(...) ")
    assert SECRET not in caplog.text + output
    assert len(received(celery)) == 1


def test_the_safe_name_of_an_entry_does_not_depend_on_the_other_entries():
    entries = {f"shop.sync('64b7f0c2a1d3e4f5a6b7c8d{end}')": {"task": "shop.sync"} for end in "12"}

    together = celery_jobs.names_without_secrets(entries)

    assert len(set(together.values())) == 2
    for name, fields in entries.items():
        alone = celery_jobs.names_without_secrets({name: fields})
        assert alone == {name: together[name]}


def celery_with_a_secret_in_a_name():
    """Return an application with one entry, and the name that Celery has given that entry."""
    celery = new_celery({})
    name = celery.add_periodic_task(3600, celery.signature("shop.sync", [], {"token": SECRET}))
    return celery, name


async def start_release_without_safe_names(celery, monkeypatch):
    """Start and stop a program as an earlier release would. Return the enabled jobs' names."""
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(celery_jobs, "names_without_secrets", lambda _: {})
        async with following(celery).running() as app:
            return await enabled_names(app)


async def test_a_stored_job_keeps_a_name_with_a_secret_and_gets_a_warning(caplog, monkeypatch):
    celery, name_with_secret = celery_with_a_secret_in_a_name()
    await start_release_without_safe_names(celery, monkeypatch)
    caplog.clear()

    async with following(celery).running() as app:
        assert await enabled_names(app) == {name_with_secret}

    assert "pass name=... to add_periodic_task" in caplog.text
    assert SECRET not in caplog.text


@pytest.mark.parametrize("is_disabled", [False, True], ids=["enabled", "disabled"])
async def test_the_job_with_the_safe_name_is_used_again_after_a_rollback(monkeypatch, is_disabled):
    # This release stores the job under its safe name. An operator may disable it.
    celery, name_with_secret = celery_with_a_secret_in_a_name()
    async with following(celery).running() as app:
        [job] = app.jobs.values()
        if is_disabled:
            stored = await job.stored()
            await set_enabled(app.services, app.actor, stored.id, enabled=False)
        enabled_before_rollback = await enabled_names(app)

    # After a rollback, only a job with the secret in its name is enabled.
    enabled_after_rollback = await start_release_without_safe_names(celery, monkeypatch)
    assert enabled_after_rollback == {name_with_secret}

    # The next upgrade restores the first state.
    async with following(celery).running() as app:
        assert await enabled_names(app) == enabled_before_rollback


@pytest.mark.parametrize("setting", ["broker_write_url", "result_backend"])
async def test_an_unescaped_password_stays_out_of_errors(caplog, monkeypatch, setting):
    monkeypatch.setattr(celery_jobs, "RETRY", 0)
    celery = new_celery({"sums": DAILY}, **{setting: f"redis://:{SECRET}/rest@127.0.0.1:1/0"})

    async with following(celery).running() as app:
        texts = []
        for job in app.jobs.values():
            handle = await job.run_now()
            texts += [(await handle.wait(60)).error, await handle.output()]

    everything = "".join(texts) + caplog.text
    assert "%2F" in everything  # the advice to escape the slash in the password
    assert SECRET not in everything
