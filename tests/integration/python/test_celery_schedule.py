"""``add_celery`` follows the schedule of a Celery application, whose broker is in memory."""

import asyncio
import os
import subprocess
import sys
from datetime import timedelta
from uuid import uuid4

import pytest
from celery import Celery, _state
from celery.schedules import crontab

from everbell import Everbell
from everbell.domain.errors import ConflictError
from everbell.integrations.sync import StoredJobs
from everbell.testing.kit import freeze
from support.processes import program
from support.processes.nodes import NodeProcess, until

pytestmark = pytest.mark.environment("celery")

START = "2026-03-01T00:00:00Z"
DAILY = {"task": "shop.add", "schedule": timedelta(days=1)}


@pytest.fixture(autouse=True)
def _own_home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(_state._tls, "current_app", None)
    monkeypatch.setattr(_state, "default_app", None)


def new_celery(entries, **settings):
    celery = Celery("shop", broker="memory://", fixups=[], set_as_current=False)
    # All memory brokers of a process share their queues.
    celery.conf.update(beat_schedule=entries, task_default_queue=uuid4().hex, **settings)
    return celery


def following(celery, **options):
    app = Everbell("shop", database="sqlite:///jobs.db", **options)
    app.add_celery(celery)
    return app


def received(celery):
    with celery.connection() as broker, broker.SimpleQueue(celery.conf.task_default_queue) as queue:
        return [queue.get_nowait().headers for _ in range(queue.qsize())]


def deploy(app, run=""):
    """Start a node, perhaps run a job, and return the names of the enabled jobs."""

    async def start():
        async with app.running():
            if run:
                handle = await app.jobs[run].run_now()
                await handle.result(30)
            stored = StoredJobs(app.services, app.name, app.project)
            return {job.name async for job in stored.declared() if job.enabled}

    return asyncio.run(start())


def test_a_run_in_the_kit_sends_the_task_and_names_it():
    entry = {"task": "shop.add", "schedule": crontab(minute=30, hour=7)}
    celery = new_celery({"sums": entry}, timezone="Europe/Paris")
    app = following(celery)

    with freeze(app, START) as time:
        time.outage(hours=1)
        time.advance(hours=8)
        time.assert_succeeded("sums", at=["2026-03-01T06:30:00Z"])
        output = time.last("sums").output

    (message,) = received(celery)
    queue = celery.conf.task_default_queue
    assert f"sent shop.add with the id {message['id']} to the queue {queue}" in output
    assert 'Success means "sent"' in app.drafts["sums"].definition.description


def test_results_are_cleaned_up_as_under_beat():
    celery = new_celery({}, result_backend=f"file://{os.path.realpath('.')}")

    deploy(following(celery), run="celery.backend_cleanup")

    assert [message["task"] for message in received(celery)] == ["celery.backend_cleanup"]


@pytest.mark.parametrize("signal", ["on_after_configure", "on_after_finalize"])
@pytest.mark.parametrize("fault", ["fails", "failed before", "failed only before", "late"])
def test_an_incomplete_schedule_retires_no_job(signal, fault, caplog):
    deploy(following(new_celery({"sums": DAILY, "added": DAILY})))
    celery = new_celery({"sums": DAILY, "new": DAILY})
    is_down = fault != "late"

    def add_entries(sender, **_):
        if is_down:
            raise ConnectionError("no cache")
        sender.add_periodic_task(3600, sender.signature("shop.add"), name="added")

    if fault != "late":
        getattr(celery, signal).connect(add_entries)
    if fault != "fails":
        celery.finalize()
    if fault == "late":
        getattr(celery, signal).connect(add_entries)
    if fault == "failed only before":
        is_down = False

    assert deploy(following(celery)) == {"sums", "added", "new"}
    (problem,) = [line for line in caplog.messages if "may be incomplete" in line]
    assert "add_entries" in problem
    assert "restart the node" in problem


def test_a_broken_module_of_tasks_retires_no_job(caplog):
    deploy(following(new_celery({"sums": DAILY})))

    assert deploy(following(new_celery({}, imports=["missing_tasks"]))) == {"sums"}
    assert "missing_tasks" in caplog.text


@pytest.mark.parametrize("is_finalized", [False, True])
def test_a_complete_schedule_retires_a_removed_entry(is_finalized):
    deploy(following(new_celery({"removed": DAILY})))
    celery = new_celery({})

    @celery.on_after_finalize.connect
    def add_entries(sender, **_):
        sender.add_periodic_task(3600, sender.signature("shop.add", args=(1,)))

    if is_finalized:
        celery.finalize()

    assert deploy(following(celery)) == {"shop.add(1)"}


BAD_ENTRIES = {
    "fast": {**DAILY, "schedule": 0.5},
    "zero": {**DAILY, "schedule": 0},
    "negative": {**DAILY, "schedule": -5},
    "endless": {**DAILY, "schedule": timedelta.max},
    "string": {**DAILY, "schedule": "* * * * *"},
    "no schedule": {"task": "shop.add"},
    "no task": {"schedule": 60},
    "null in task": {**DAILY, "task": "shop\0"},
    "unknown field": {**DAILY, "queue": "mail"},
    "no dictionary": None,
    **dict.fromkeys(["n" * 201, "", " padded", "null\0", "half\udc80", 7, "own"], DAILY),
}


@pytest.mark.parametrize("name", BAD_ENTRIES, ids=lambda name: ascii(name)[:20])
def test_a_bad_entry_gets_a_failing_job_and_stops_nothing(name):
    celery = new_celery({name: BAD_ENTRIES[name], "sums": DAILY})
    app = following(celery)
    app.add(lambda: None, name="own")

    with freeze(app, START) as time:
        time.run_now("sums")
        time.advance(minutes=1)
        (failing,) = app.jobs.keys() - {"own", "sums"}
        error = time.last(failing).error

    assert len(received(celery)) == 1
    assert f"Celery's entry {name!r}: left out" in error


@pytest.mark.parametrize("entry", [{**DAILY, "relative": True}, BAD_ENTRIES["fast"]])
def test_a_node_with_the_earlier_entry_does_not_send_it_each_minute(entry):
    earlier = following(new_celery({"sums": DAILY}))
    deploy(earlier)
    app = following(new_celery({"sums": entry}))

    assert deploy(app) == {"sums"}
    assert earlier.functions.find(app.drafts["sums"].definition.action) is None


def test_the_failing_job_of_an_invalid_name_is_retired_once_that_is_corrected():
    deploy(following(new_celery({" sums": DAILY})))

    assert deploy(following(new_celery({"sums": DAILY}))) == {"sums"}


def test_entries_beyond_the_limit_of_jobs_are_left_out(caplog):
    deploy(following(new_celery({"stored": DAILY})))
    celery = new_celery(dict.fromkeys(["fits", "extra", "stored"], DAILY))
    app = following(celery, settings={"api.max_jobs": 3})
    app.add(lambda: None, name="own")

    assert deploy(app) == {"own", "stored", "fits"}
    assert "'extra': left out" in caplog.text
    assert "api.max_jobs" in caplog.text


@pytest.mark.parametrize("scheduler", ["celery.beat:PersistentScheduler", "shop:Scheduler"])
def test_only_a_custom_scheduler_gets_a_warning(scheduler, caplog):
    assert deploy(following(new_celery({"sums": DAILY}, beat_scheduler=scheduler))) == {"sums"}
    assert ("beat_scheduler" in caplog.text) == scheduler.startswith("shop")


def test_add_celery_reads_nothing():
    celery = new_celery({"sums": DAILY})

    following(celery)

    assert not celery.configured
    assert not celery.finalized


def test_add_celery_is_refused_after_the_start():
    app = Everbell("shop")

    with freeze(app, START), pytest.raises(ConflictError, match="before the node starts"):
        app.add_celery(new_celery({}))


WITHOUT_CELERY = """
import asyncio, sys
from everbell import Everbell

async def main():
    async with Everbell("shop", database="memory:").running():
        assert not {"celery", "kombu"} & set(sys.modules)

asyncio.run(main())
"""
PROGRAM = """
from celery import Celery, signals
from everbell import Everbell

celery = Celery(broker="memory://")
celery.conf.beat_schedule = {"sums": {"task": "shop.add", "schedule": 1}, "bad": {}}
celery.conf.beat_scheduler = "shop:Scheduler"
app = Everbell()
app.add_celery(celery)

@signals.after_task_publish.connect
def note(sender, **_):
    open(sender, "w").close()
"""


@pytest.mark.system
def test_other_programs_do_not_import_celery():
    subprocess.run([sys.executable, "-c", WITHOUT_CELERY], check=True)


@pytest.mark.system
def test_a_server_follows_the_schedule_of_its_app(tmp_path):
    (tmp_path / "beat_app.py").write_text(PROGRAM)
    node = NodeProcess(tmp_path)

    with (tmp_path / "node.log").open("ab") as log:
        node.process = program.start(["start", "--app", "beat_app:app"], tmp_path, os.environ, log)
    try:
        until((tmp_path / "shop.add").exists, 30, "the task is sent")
    finally:
        node.close()

    assert "'bad': left out" in node.log()
    assert "beat_scheduler" in node.log()
