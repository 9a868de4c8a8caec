"""The backend for ``django.tasks``, with a node in this process that has one free worker."""

import asyncio
import threading
from collections import Counter
from contextlib import ExitStack, contextmanager
from datetime import timedelta

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db import transaction
from django.test import override_settings
from django.utils import timezone
from msgspec.structs import replace

from support.processes.nodes import until
from support.shop import shop_in

pytestmark = [pytest.mark.slow, pytest.mark.timeout(120)]

JOBS = {
    "of-task": {"function": "support.shop.tasks.describe", "args": [7]},
    "of-async": {"function": "support.shop.schedules.name_job"},
}


@pytest.fixture(autouse=True, scope="module")
def runner(tmp_path_factory):
    """Prepare the database and start a runner."""
    from django.conf import settings
    from django.core.management import call_command

    from everbell.django.registry import ProjectJobs, project_jobs

    with ExitStack() as stack:
        stack.enter_context(shop_in(tmp_path_factory.mktemp("shop")))
        own = {**settings.EVERBELL, "engine.max_workers": 1}
        stack.enter_context(override_settings(EVERBELL=own, SCHEDULED_JOBS=JOBS))
        stack.callback(project_jobs.cache_clear)  # later tests must not inherit these jobs
        call_command("migrate", verbosity=0)
        app = ProjectJobs()
        app.start_background(delay_s=0)
        assert app.wait_background()
        yield app
        app.stop_background()


@pytest.fixture
def tasks():
    from support.shop import tasks

    tasks.STARTED.clear()
    tasks.MAY_END.clear()
    yield tasks
    tasks.MAY_END.set()


def ended(result):
    """Wait until a task has ended, and return its result."""

    def is_finished():
        result.refresh()
        return result.is_finished

    until(is_finished, 20, f"the end of {result.task.name}")
    return result


@contextmanager
def signals(*names):
    """Collect (signal, backend, status) of each task."""
    from everbell.django import backend

    received = []

    def receiver(name):
        def receive(sender, task_result, **_):
            received.append((name, sender.__name__, task_result.status))

        return receive

    receivers = {name: receiver(name) for name in names}
    for name, one in receivers.items():
        getattr(backend, name).connect(one)
    yield received
    for name, one in receivers.items():
        getattr(backend, name).disconnect(one)


def requests(**where):
    from everbell.django.models import RequestedRun

    return RequestedRun.objects.filter(**where)


def test_a_new_task_is_ready(tasks):
    with signals("task_enqueued") as received, transaction.atomic():
        result = tasks.add.using(priority=7, queue_name="mail").enqueue(1, second=(2, 3))
        same = tasks.add.get_result(result.id)
        transaction.set_rollback(True)
    assert received == [("task_enqueued", "EverbellBackend", "READY")]
    assert result == same
    assert result.status == "READY"
    assert result.is_finished is False
    assert result.attempts == 0
    assert result.args == [1]
    assert result.kwargs == {"second": [2, 3]}
    assert result.task.func == tasks.add.func
    assert result.task.priority == 7
    assert result.enqueued_at <= timezone.now()
    assert result.started_at is result.last_attempted_at is result.finished_at is None
    with pytest.raises(ValueError, match="not finished"):
        _ = result.return_value


def test_a_task_runs_once_and_returns_a_value(tasks, runner):
    with signals("task_started", "task_finished") as received:
        result = ended(tasks.add.enqueue(2, second=3))
    assert result.status == "SUCCESSFUL"
    assert result.return_value == 5
    assert result.errors == []
    assert result.attempts == 1
    assert result.worker_ids == [runner.node.engine.node_id]
    assert result.enqueued_at <= result.started_at <= result.finished_at
    assert result.last_attempted_at == result.started_at
    assert received == [
        ("task_started", "EverbellBackend", "RUNNING"),
        ("task_finished", "EverbellBackend", "SUCCESSFUL"),
    ]
    assert not requests(id=result.id)


def test_async_functions(tasks):
    async def run():
        result = await tasks.add_async.aenqueue(2, second=4)
        while not result.is_finished:
            await asyncio.sleep(0.1)
            await result.arefresh()
        assert await tasks.add_async.aget_result(result.id) == result
        return result.return_value

    assert asyncio.run(run()) == 6


@pytest.mark.parametrize(
    ("name", "args", "error", "text"),
    [
        ("fail", ["no money"], ValueError, "ValueError: no money\n"),
        ("leave", [], SystemExit, "SystemExit: 1\n"),
        ("return_generator", [], TypeError, "it returned a generator"),
    ],
)
def test_a_failed_task_has_its_exception(tasks, name, args, error, text):
    with signals("task_finished") as received:
        result = ended(getattr(tasks, name).enqueue(*args))
    assert result.status == "FAILED"
    assert result.attempts == 1
    (found,) = result.errors
    assert found.exception_class is error
    assert text in found.traceback
    with pytest.raises(ValueError, match="failed"):
        _ = result.return_value
    assert received == [("task_finished", "EverbellBackend", "FAILED")]


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("return_much", "70002 bytes, at most 65536"),
        ("return_function", "Unsupported type"),
        ("return_surrogate", "surrogates not allowed"),
    ],
)
def test_a_result_that_cannot_be_stored_does_not_repeat_the_task(tasks, name, reason):
    from everbell.django.client import connect

    result = ended(getattr(tasks, name).using(backend="retrying").enqueue())
    assert result.status == "SUCCESSFUL"
    assert result.attempts == 1
    assert result.errors == []
    with pytest.raises(ValueError, match=f"succeeded, but its result is not stored: .*{reason}"):
        _ = result.return_value
    with connect() as client:
        (run,) = client.runs.list(job=f"support.shop.tasks.{name} (retrying)")
        assert b"the result is not stored: " in client.runs.output(run)


def cancel(result):
    """Return the exit code of `run cancel`."""
    from django.core.management import CommandError, call_command

    try:
        call_command("everbell", "run", "cancel", result.id)
    except CommandError as error:
        return error.returncode
    return 0


def test_a_task_that_is_cancelled_after_the_runner_has_read_it_does_not_run(tasks, monkeypatch):
    from everbell.django.outbox import Forwarder

    has_read = threading.Event()
    may_continue = threading.Event()
    pass_on = Forwarder._pass_on

    async def pass_on_later(self, requests):
        has_read.set()
        await asyncio.to_thread(may_continue.wait, 60)
        return await pass_on(self, requests)

    monkeypatch.setattr(Forwarder, "_pass_on", pass_on_later)
    result = tasks.note.enqueue("cancelled")
    assert has_read.wait(20)
    code = cancel(result)
    may_continue.set()
    assert code == 0
    ended(tasks.note.enqueue("next"))
    assert tasks.STARTED == ["next"]
    assert ended(result).status == "FAILED"


def test_a_task_that_has_run_is_not_reported_as_cancelled(tasks, capsys):
    """Its request is still there if the runner was killed between its two writes."""
    with transaction.atomic():
        result = tasks.add.enqueue(1)
        (request,) = requests(id=result.id)
    ended(result)
    request.due_us += 10**9  # keeps the runner from deleting it
    request.save(force_insert=True)
    assert cancel(result) == 6
    assert "has already ended: succeeded" in capsys.readouterr().err


def test_a_failed_attempt_is_retried_if_the_options_say_so(tasks):
    result = ended(tasks.second_try_works.using(backend="retrying").enqueue())
    assert result.return_value == [result.id, 1]
    assert result.status == "SUCCESSFUL"
    assert result.attempts == 2
    assert [one.exception_class for one in result.errors] == [ConnectionError]
    assert result.started_at < result.last_attempted_at


def test_a_task_can_have_a_time_limit(tasks):
    result = ended(tasks.block.using(backend="hurried").enqueue())
    tasks.MAY_END.set()
    (found,) = result.errors
    assert result.status == "FAILED"
    assert found.exception_class is TimeoutError
    assert "still running after 0.2 s" in found.traceback


def test_a_task_can_run_in_its_own_process(tasks):
    result = ended(tasks.fail.using(backend="apart").enqueue("no money"))
    (found,) = result.errors
    assert found.exception_class is ValueError
    assert found.traceback.endswith("ValueError: no money\n")


def test_people_can_run_a_task_without_arguments(tasks):
    from everbell.django.client import connect

    ended(tasks.leave.enqueue())
    with connect("anna") as client:
        run = client.runs.wait(client.jobs.run("support.shop.tasks.leave"), timeout=20)
        assert run.state == "failed"
        assert run.error == "SystemExit: 1"
    with pytest.raises(Exception, match=run.id.partition("-")[2]):
        tasks.leave.get_result(run.id.partition("-")[2])


def test_the_admin_repeats_a_task_with_its_arguments(tasks):
    from django.contrib.auth.models import Permission, User
    from django.test import Client

    from everbell.django.client import connect

    home, admin, viewer = "/admin/everbell/job/", Client(), Client()
    admin.force_login(User.objects.create(username="root", is_staff=True, is_superuser=True))
    user = User.objects.create(username="viewer", is_staff=True)
    user.user_permissions.set(Permission.objects.filter(codename="view_job"))
    viewer.force_login(user)
    ended(tasks.note.enqueue("again"))
    ended(tasks.describe.enqueue())
    with connect() as client:
        job, plain = (client.jobs.get(f"support.shop.tasks.{it}") for it in ("note", "describe"))
        run = client.runs.list(job=job).first().items[0]
    page, retry = f"{home}{job.id}/change/", f"{home}runs/{run.id}/retry/"
    assert "Run now" in admin.get(f"{home}{plain.id}/change/").text
    assert "Run now" not in admin.get(page).text
    assert "needs a value for" in admin.post(f"{home}{job.id}/run/", follow=True).text
    assert retry in admin.get(page).text
    assert retry not in viewer.get(page).text
    assert viewer.post(retry).status_code == 403
    assert admin.get(retry).status_code == 405
    assert "Queued: " in admin.post(retry, follow=True).text
    until(lambda: tasks.STARTED == ["again", "again"], 20, "the second run")
    assert f">{job.name}<" in admin.get(home, {"app": "Shop"}).text


@pytest.mark.parametrize("backend", ["default", "apart"])
def test_the_output_of_a_failed_task_has_its_traceback_once(tasks, backend):
    from everbell.django.client import connect

    task = tasks.fail.using(backend=backend)
    ended(task.enqueue("only once"))
    with connect() as client:
        job = client.jobs.get(task.get_backend().job_name(task.module_path))
        output = client.runs.output(client.runs.list(job=job).first().items[0])
    assert output.count(b"\nValueError: only once") == 1


def test_a_chained_run_is_listed_by_its_start():
    """It has the slot of the run before it, which may be earlier than that of a manual run."""
    from django.contrib.auth.models import User

    from everbell.django.client import connect
    from everbell.django.job_list import latest_runs, read_jobs

    User.objects.create(username="reported")  # without users, `report` is skipped
    with connect() as client:
        client.jobs.hold("refund")
        first = client.jobs.run("refund")
        manual = client.runs.wait(client.jobs.run("report"), timeout=60)
        client.holds.release(client.holds.list().first().items[0], missed="skip")
        client.runs.wait(first, timeout=60)

        def shows_chained_run():
            # `refund` starts `report` twice, so another run may start between the two reads.
            last = latest_runs(client, client.jobs.get("report"))[0]
            (listed,) = (one for one in read_jobs(client) if one.name == "report")
            is_chained = last.trigger == "chain" and last.ended
            return is_chained and listed.record.last_run == last.started_at > manual.started_at

        until(shows_chained_run, 60, "the chained run is the latest in both lists")


def test_a_task_counts_only_if_its_transaction_is_committed(tasks):
    with pytest.raises(ZeroDivisionError), transaction.atomic():
        lost = tasks.note.enqueue("lost")
        raise ZeroDivisionError
    with transaction.atomic():
        kept = tasks.note.enqueue("kept")
        assert kept.status == "READY"
    ended(kept)
    assert tasks.STARTED == ["kept"]
    with pytest.raises(Exception, match=lost.id):
        lost.refresh()


def test_higher_priorities_overtake_waiting_tasks(tasks):
    blocked = tasks.block.enqueue()
    until(lambda: blocked.refresh() or blocked.status == "RUNNING", 10, "the first task")
    waiting = [tasks.note.using(priority=one).enqueue(str(one)) for one in (-5, 0, 50, 7)]
    tasks.MAY_END.set()
    for one in waiting:
        ended(one)
    assert tasks.STARTED == ["50", "7", "0", "-5"]


def test_a_task_waits_for_its_time(tasks):
    at = timezone.now() + timedelta(seconds=1)
    result = tasks.add.using(run_after=at).enqueue(1)
    far = tasks.add.using(run_after=at + timedelta(days=1)).enqueue(1)
    assert ended(result).started_at >= at == result.task.run_after
    far.refresh()
    assert far.status == "READY"


def test_a_request_that_is_passed_on_twice_starts_one_run(tasks, runner):
    """As after `kill -9` of a runner, between its writes to the two databases."""
    from everbell.django.client import connect

    with transaction.atomic():
        result = tasks.note.enqueue("once")
        (request,) = requests(id=result.id)
    ended(result)
    request.save(force_insert=True)
    until(lambda: not requests(id=result.id), 10, "the second time")
    ended(tasks.note.enqueue("next"))
    assert Counter(tasks.STARTED) == {"once": 1, "next": 1}
    with connect() as client:
        runs = client.runs.list(job="support.shop.tasks.note", limit=200)
        assert len([one for one in runs if one.id.endswith(result.id)]) == 1


def test_unknown_results_and_invalid_tasks(tasks):
    from everbell.django import backend

    for wrong in ("123", "1797837220394170-abc", "x" * 70, "٣-abc"):
        with pytest.raises(backend.TaskResultDoesNotExist):
            tasks.add.get_result(wrong)
    for options in (
        {"queue_name": "none"},
        {"priority": 101},
        {"run_after": timezone.now().replace(tzinfo=None)},
    ):
        with pytest.raises(Exception, match=r"Queue|priority|aware"):
            tasks.add.using(**options)
    with pytest.raises(TypeError):
        tasks.add.enqueue(object())
    with pytest.raises(ValueError, match="not JSON compliant"):
        tasks.add.enqueue(float("inf"))
    with pytest.raises(ImproperlyConfigured, match=r"TASKS\['mail'\]\['OPTIONS'\].*retrys"):
        backend.EverbellBackend("mail", {"OPTIONS": {"retrys": 3}})


def test_an_unknown_job_is_reported_and_forgotten(caplog):
    from everbell.django import trigger_immediate_job_run

    trigger_immediate_job_run("reprot")
    until(lambda: not requests(job="reprot"), 10, "the request")
    assert "reprot was requested, but can't start" in caplog.text


@pytest.mark.parametrize(("name", "output"), [("of-task", b"[1,[7]]"), ("of-async", b'"of-async"')])
def test_a_job_gets_the_context_that_its_function_expects(name, output):
    from everbell.django.client import connect

    with connect() as client:
        assert client.runs.output(client.runs.wait(client.jobs.run(name), timeout=100)) == output


def test_the_attempt_of_a_killed_runner_counts_although_its_start_is_not_stored(tasks):
    from everbell.django import backend

    result = ended(tasks.second_try_works.using(backend="retrying").enqueue())
    found = asyncio.run(backend._read(result.id))
    found.attempts[0] = replace(found.attempts[0], state="lost", started_us=None)
    assert backend._recorded(found, result.id).attempts == 2


def count_runs_after_requests(client, name, times):
    from everbell.django import trigger_immediate_job_run

    with transaction.atomic():
        for _ in range(times):
            trigger_immediate_job_run(name)
    until(lambda: not requests(job=name), 10, "the requests")
    return len([*client.runs.list(job=name)])


def test_code_of_the_project_does_not_start_a_disabled_job():
    from everbell.django.client import connect

    with connect() as client:
        client.jobs.disable("count_async")
        assert count_runs_after_requests(client, "count_async", 1) == 0


def test_a_request_for_a_quarantined_job_waits_until_the_job_can_run(monkeypatch, caplog):
    from everbell.django import outbox, trigger_immediate_job_run
    from everbell.django.client import connect

    find_job = outbox.jobs.find
    lookups = []

    async def find_quarantined(*args):
        job = await find_job(*args)
        lookups.append(job.name)
        return replace(job, quarantined="unknown time zone")

    def count_runs():
        with connect() as client:
            return len([*client.runs.list(job="of-task")])

    runs_before = count_runs()
    monkeypatch.setattr(outbox, "REFUSED_US", 1)
    with monkeypatch.context() as quarantine:
        quarantine.setattr(outbox.jobs, "find", find_quarantined)
        trigger_immediate_job_run("of-task")
        until(lambda: len(lookups) > 2 or not requests(job="of-task"), 10, "three tries")
        assert requests(job="of-task").exists()
    until(lambda: not requests(job="of-task"), 10, "the request is passed on")
    assert count_runs() == runs_before + 1
    assert caplog.text.count("unknown time zone") == 1


@pytest.mark.parametrize("returned", [5, "text", {"rows": 0}])
def test_a_task_that_returns_a_value_but_misses_expect_has_failed(tasks, returned):
    result = ended(tasks.echo.using(backend="expecting").enqueue(returned))
    (error,) = result.errors
    assert result.status == "FAILED"
    assert error.exception_class is RuntimeError
    assert "exported" in error.traceback


def test_requests_for_a_job_share_the_run_that_is_waiting():
    from everbell.django.client import connect

    with connect() as client:
        client.jobs.hold("count-users-outside")
        client.jobs.run("count-users-outside", kwargs={"other": "parameters"})
        assert count_runs_after_requests(client, "count-users-outside", 3) == 2


def test_a_check_explains_that_the_backend_needs_the_application(tasks, monkeypatch):
    assert not list(tasks.add.get_backend().check())
    monkeypatch.setattr("django.apps.apps.is_installed", lambda _: False)
    assert [one.id for one in tasks.add.get_backend().check()] == ["everbell.E004"]


@pytest.mark.system
def test_a_task_of_an_unknown_backend_waits_and_the_runner_continues(tasks, runner, caplog):
    """As after a deployment that renames a backend."""
    with transaction.atomic():
        request = requests(id=tasks.add.using(backend="apart").enqueue(1).id)
        request.update(job="add (old)", input=request.get().input.replace("apart", "old"))
    until(lambda: runner.failure or "TASKS has no backend 'old'" in caplog.text, 10, "the message")
    assert not runner.failure
    assert ended(tasks.add.enqueue(1)).return_value == 1
    assert request.delete()[0] == 1
