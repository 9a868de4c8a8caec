"""The backend for ``django.tasks``, with a runner (a node) in this process that has one worker.

Tasks, jobs and backends are those of `support.shop`. The task `note` appends to `tasks.STARTED`,
and `block` runs until `tasks.MAY_END` is set. Enqueueing writes a *request* to Django's database.
The runner *passes it on*: it stores a run in Everbell's database, and then deletes the request.

Everbell's Django modules are imported inside functions, after Django has been set up.
"""

import asyncio
import re
import threading
from collections import Counter
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from html import unescape

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db import transaction
from django.test import override_settings
from django.utils import timezone
from msgspec.structs import replace

from everbell.cli.messages import EXIT_CONFLICT, EXIT_OK
from support.processes.nodes import until
from support.shop import admin_forms, shop_in

pytestmark = [pytest.mark.slow, pytest.mark.timeout(120)]

JOBS = {
    "of-task": {"function": "support.shop.tasks.describe", "args": [7]},
    "of-async": {"function": "support.shop.schedules.name_job"},
}
ADMIN_JOBS = "/admin/everbell/job/"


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


@pytest.fixture
def backend():
    from everbell.django import backend

    return backend


def connect(*user):
    """Return a client of Everbell, optionally for a named user."""
    from everbell.django.client import connect

    return connect(*user)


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
    for name, receive in receivers.items():
        getattr(backend, name).connect(receive)
    yield received
    for name, receive in receivers.items():
        getattr(backend, name).disconnect(receive)


def requests(**where):
    from everbell.django.models import RequestedRun

    return RequestedRun.objects.filter(**where)


def newest_run(client, job):
    return client.runs.list(job=job).first().items[0]


# --- results --------------------------------------------------------------------------------------


def test_a_new_task_is_ready(tasks):
    with signals("task_enqueued") as received, transaction.atomic():
        result = tasks.add.using(priority=7, queue_name="mail").enqueue(1, second=(2, 3))
        read_back = tasks.add.get_result(result.id)
        transaction.set_rollback(True)  # so the runner never sees it

    assert received == [("task_enqueued", "EverbellBackend", "READY")]
    assert result == read_back
    assert result.status == "READY"
    assert result.is_finished is False
    assert result.attempts == 0
    assert result.args == [1]
    assert result.kwargs == {"second": [2, 3]}
    assert result.task.func == tasks.add.func
    assert result.task.priority == 7
    assert result.enqueued_at <= timezone.now()
    assert result.started_at is None
    assert result.last_attempted_at is None
    assert result.finished_at is None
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


def test_an_async_task_can_be_enqueued_and_read_from_async_code(tasks):
    async def enqueue_and_wait():
        result = await tasks.add_async.aenqueue(2, second=4)
        while not result.is_finished:
            await asyncio.sleep(0.1)
            await result.arefresh()
        return result, await tasks.add_async.aget_result(result.id)

    result, read_back = asyncio.run(enqueue_and_wait())

    assert read_back == result
    assert result.return_value == 6


@pytest.mark.parametrize(
    ("name", "args", "exception", "text"),
    [
        ("fail", ["no money"], ValueError, "ValueError: no money\n"),
        ("leave", [], SystemExit, "SystemExit: 1\n"),
        ("return_generator", [], TypeError, "it returned a generator"),
    ],
)
def test_a_failed_task_has_its_exception(tasks, name, args, exception, text):
    with signals("task_finished") as received:
        result = ended(getattr(tasks, name).enqueue(*args))

    assert result.status == "FAILED"
    assert result.attempts == 1
    [error] = result.errors
    assert error.exception_class is exception
    assert text in error.traceback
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
    result = ended(getattr(tasks, name).using(backend="retrying").enqueue())

    assert result.status == "SUCCESSFUL"
    assert result.attempts == 1
    assert result.errors == []
    with pytest.raises(ValueError, match=f"succeeded, but its result is not stored: .*{reason}"):
        _ = result.return_value
    with connect() as client:
        [run] = client.runs.list(job=f"support.shop.tasks.{name} (retrying)")
        assert b"the result is not stored: " in client.runs.output(run)


# --- cancelling -----------------------------------------------------------------------------------


def cancel(result):
    """Return the exit code of `run cancel`."""
    from django.core.management import CommandError, call_command

    try:
        call_command("everbell", "run", "cancel", result.id)
    except CommandError as error:
        return error.returncode
    return EXIT_OK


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

    assert code == EXIT_OK
    ended(tasks.note.enqueue("next"))
    assert tasks.STARTED == ["next"]
    assert ended(result).status == "FAILED"


def test_a_task_that_has_run_is_not_reported_as_cancelled(tasks, capsys):
    """Its request is still there if the runner was killed between its two writes."""
    with transaction.atomic():
        result = tasks.add.enqueue(1)
        [request] = requests(id=result.id)
    ended(result)
    request.due_us += 10**9  # keeps the runner from deleting it
    request.save(force_insert=True)

    code = cancel(result)

    assert code == EXIT_CONFLICT
    assert "has already ended: succeeded" in capsys.readouterr().err


# --- options of a backend -------------------------------------------------------------------------


def test_a_failed_attempt_is_retried_if_the_options_say_so(tasks):
    result = ended(tasks.second_try_works.using(backend="retrying").enqueue())

    assert result.return_value == [result.id, 1]  # the id and the number of errors in its context
    assert result.status == "SUCCESSFUL"
    assert result.attempts == 2
    [error] = result.errors
    assert error.exception_class is ConnectionError
    assert result.started_at < result.last_attempted_at


def test_the_attempt_of_a_killed_runner_counts_although_its_start_is_not_stored(tasks, backend):
    retried = ended(tasks.second_try_works.using(backend="retrying").enqueue())
    stored = asyncio.run(backend._read(retried.id))
    stored.attempts[0] = replace(stored.attempts[0], state="lost", started_us=None)

    result = backend._recorded(stored, retried.id)

    assert result.attempts == 2


def test_a_task_can_have_a_time_limit(tasks):
    result = ended(tasks.block.using(backend="hurried").enqueue())
    tasks.MAY_END.set()

    [error] = result.errors
    assert result.status == "FAILED"
    assert error.exception_class is TimeoutError
    assert "still running after 0.2 s" in error.traceback


def test_a_task_in_its_own_process_has_its_exception(tasks):
    result = ended(tasks.fail.using(backend="apart").enqueue("no money"))

    [error] = result.errors
    assert error.exception_class is ValueError
    assert error.traceback.endswith("ValueError: no money\n")


@pytest.mark.parametrize("alias", ["default", "apart"], ids=["in a thread", "in a process"])
def test_the_output_of_a_failed_task_has_its_traceback_once(tasks, alias):
    task = tasks.fail.using(backend=alias)

    ended(task.enqueue("only once"))

    with connect() as client:
        job = client.jobs.get(task.get_backend().job_name(task.module_path))
        output = client.runs.output(newest_run(client, job))
    assert output.count(b"\nValueError: only once") == 1


@pytest.mark.parametrize("returned", [5, "text", {"rows": 0}])
def test_a_task_that_returns_a_value_but_misses_expect_has_failed(tasks, returned):
    """The backend `expecting` expects the text "exported"."""
    result = ended(tasks.echo.using(backend="expecting").enqueue(returned))

    [error] = result.errors
    assert result.status == "FAILED"
    assert error.exception_class is RuntimeError
    assert "exported" in error.traceback


# --- manual runs ----------------------------------------------------------------------------------


@pytest.fixture
def manual_run(tasks):
    """An ended manual run of the task `leave`, which takes no arguments and raises SystemExit."""
    ended(tasks.leave.enqueue())  # the first use of a task creates its job
    with connect("anna") as client:
        return client.runs.wait(client.jobs.run("support.shop.tasks.leave"), timeout=20)


def test_people_can_run_a_task_without_arguments(manual_run):
    assert manual_run.state == "failed"
    assert manual_run.error == "SystemExit: 1"


def test_a_manual_run_has_no_task_result(tasks, backend, manual_run):
    _job_id, _, result_id = manual_run.id.partition("-")

    with pytest.raises(backend.TaskResultDoesNotExist, match=result_id):
        tasks.leave.get_result(result_id)


def admin_and_viewer():
    """Return the browsers of a superuser, and of a user who may only view jobs."""
    from django.contrib.auth.models import Permission, User
    from django.test import Client

    admin, viewer = Client(), Client()
    admin.force_login(User.objects.create(username="root", is_staff=True, is_superuser=True))
    user = User.objects.create(username="viewer", is_staff=True)
    user.user_permissions.set(Permission.objects.filter(codename="view_job"))
    viewer.force_login(user)
    return admin, viewer


def test_the_admin_repeats_a_task_with_its_arguments(tasks):
    # Two tasks have run: `note` needs an argument, and `describe` needs none.
    admin, viewer = admin_and_viewer()
    ended(tasks.note.enqueue("again"))
    ended(tasks.describe.enqueue())
    with connect() as client:
        note = client.jobs.get("support.shop.tasks.note")
        describe = client.jobs.get("support.shop.tasks.describe")
        run_of_note = newest_run(client, note)
    note_page = f"{ADMIN_JOBS}{note.id}/change/"
    retry_url = f"{ADMIN_JOBS}runs/{run_of_note.id}/retry/"

    # Only the task without arguments can be started with "Run now".
    assert "Run now" in admin.get(f"{ADMIN_JOBS}{describe.id}/change/").text
    assert "Run now" not in admin.get(note_page).text
    assert "needs a value for" in admin.post(f"{ADMIN_JOBS}{note.id}/run/", follow=True).text

    # The run of `note` can be retried instead, but only by the admin and with a POST.
    assert retry_url in admin.get(note_page).text
    assert retry_url not in viewer.get(note_page).text
    assert viewer.post(retry_url).status_code == 403
    assert admin.get(retry_url).status_code == 405

    # Its work is done, so the page offers to repeat it. The new run gets the same argument.
    assert "Repeat the work" in admin.get(note_page).text
    question = admin.post(retry_url, follow=True)
    assert "has already done this work" in question.text
    assert "Queued: " in admin_forms.send(admin, question).text
    until(lambda: tasks.STARTED == ["again", "again"], 20, "the second run")

    # The task's job is listed under its Django application.
    assert f">{note.name}<" in admin.get(ADMIN_JOBS, {"app": "Shop"}).text


def test_a_chained_run_is_listed_by_its_start():
    """The shop's job `refund` starts `report`, and that chained run inherits the slot."""
    from django.contrib.auth.models import User

    from everbell.django.job_list import latest_runs, read_jobs

    User.objects.create(username="reported")  # without users, `report` is skipped
    with connect() as client:
        # A run of `refund` gets its slot, but is held until a manual run of `report` has ended.
        client.jobs.hold("refund")
        refund = client.jobs.run("refund")
        manual_report = client.runs.wait(client.jobs.run("report"), timeout=60)

        # So the chained run of `report` has an earlier slot than the manual one, and a later start.
        hold = client.holds.list().first().items[0]
        client.holds.release(hold, missed="skip")
        client.runs.wait(refund, timeout=60)

        # The job's list of runs and the list of jobs both show the chained run as the latest.
        def shows_chained_run():
            # `refund` starts `report` twice, so another run may start between the two reads.
            latest = latest_runs(client, client.jobs.get("report"))[0]
            [listed] = [job for job in read_jobs(client) if job.name == "report"]
            return (
                latest.trigger == "chain"
                and latest.ended
                and listed.record.last_run == latest.started_at
                and latest.started_at > manual_report.started_at
            )

        until(shows_chained_run, 60, "the chained run is the latest in both lists")


@pytest.mark.parametrize(
    ("name", "output"),
    [
        pytest.param("of-task", b"[1,[7]]", id="a task returns Django's attempt and args"),
        pytest.param("of-async", b'"of-async"', id="a coroutine returns Everbell's job name"),
    ],
)
def test_a_job_gets_the_context_that_its_function_expects(name, output):
    with connect() as client:
        run = client.runs.wait(client.jobs.run(name), timeout=100)

        assert client.runs.output(run) == output


# --- enqueueing -----------------------------------------------------------------------------------


def test_a_task_counts_only_if_its_transaction_is_committed(tasks, backend):
    with pytest.raises(ZeroDivisionError), transaction.atomic():
        lost = tasks.note.enqueue("lost")
        raise ZeroDivisionError
    with transaction.atomic():
        kept = tasks.note.enqueue("kept")
        assert kept.status == "READY"

    ended(kept)

    assert tasks.STARTED == ["kept"]
    with pytest.raises(backend.TaskResultDoesNotExist, match=lost.id):
        lost.refresh()


def test_higher_priorities_overtake_waiting_tasks(tasks):
    blocker = tasks.block.enqueue()
    until(lambda: blocker.refresh() or blocker.status == "RUNNING", 10, "the only worker is busy")
    priorities = (-5, 0, 50, 7)
    waiting = [tasks.note.using(priority=number).enqueue(str(number)) for number in priorities]

    tasks.MAY_END.set()
    for result in waiting:
        ended(result)

    assert tasks.STARTED == ["50", "7", "0", "-5"]


def test_a_task_waits_for_its_time(tasks):
    in_a_second = timezone.now() + timedelta(seconds=1)
    soon = tasks.add.using(run_after=in_a_second).enqueue(1)
    tomorrow = tasks.add.using(run_after=in_a_second + timedelta(days=1)).enqueue(1)

    ended(soon)
    tomorrow.refresh()

    assert soon.started_at >= in_a_second
    assert soon.task.run_after == in_a_second
    assert tomorrow.status == "READY"


def test_a_request_that_is_passed_on_twice_starts_one_run(tasks):
    """As after `kill -9` of a runner, between its writes to the two databases."""
    with transaction.atomic():
        result = tasks.note.enqueue("once")
        [request] = requests(id=result.id)
    ended(result)

    request.save(force_insert=True)
    until(lambda: not requests(id=result.id), 10, "the second time")
    ended(tasks.note.enqueue("next"))

    assert Counter(tasks.STARTED) == {"once": 1, "next": 1}
    with connect() as client:
        runs = client.runs.list(job="support.shop.tasks.note", limit=200)
        runs_of_request = [run for run in runs if run.id.endswith(result.id)]
    assert len(runs_of_request) == 1


@pytest.mark.parametrize("result_id", ["123", "1797837220394170-abc", "x" * 70, "٣-abc"])
def test_an_unknown_or_malformed_id_has_no_result(tasks, backend, result_id):
    with pytest.raises(backend.TaskResultDoesNotExist):
        tasks.add.get_result(result_id)


def test_invalid_options_of_a_task_are_refused(tasks):
    without_time_zone = timezone.now().replace(tzinfo=None)

    with pytest.raises(Exception, match="Queue"):
        tasks.add.using(queue_name="none")
    with pytest.raises(Exception, match="priority"):
        tasks.add.using(priority=101)
    with pytest.raises(Exception, match="aware"):
        tasks.add.using(run_after=without_time_zone)


def test_arguments_that_are_not_json_are_refused(tasks):
    with pytest.raises(TypeError):
        tasks.add.enqueue(object())
    with pytest.raises(ValueError, match="not JSON compliant"):
        tasks.add.enqueue(float("inf"))


# --- requests for jobs that are not tasks ---------------------------------------------------------


def request_job(name):
    from everbell.django import trigger_immediate_job_run

    trigger_immediate_job_run(name)


def request_job_and_wait(name, *, times):
    """Write several requests in one transaction, and wait until the runner has deleted them."""
    with transaction.atomic():
        for _ in range(times):
            request_job(name)
    until(lambda: not requests(job=name), 10, "the requests")


def count_runs(name):
    with connect() as client:
        return len([*client.runs.list(job=name)])


def test_a_request_for_an_unknown_job_is_reported_and_waits(caplog):
    request_job("reprot")

    until(lambda: "reprot was requested, but can't start" in caplog.text, 10, "the report")
    assert requests(job="reprot").exists()
    requests(job="reprot").delete()


def test_requests_for_a_disabled_job_wait_as_one_until_it_is_enabled(monkeypatch):
    monkeypatch.setattr("everbell.django.outbox.REFUSED_US", 100_000)
    with connect() as client:
        client.jobs.disable("count_async")

    with transaction.atomic():
        for _ in range(3):
            request_job("count_async")
    until(lambda: requests(job="count_async").count() == 1, 10, "one request is left")
    assert count_runs("count_async") == 0

    with connect() as client:
        client.jobs.enable("count_async")
    until(lambda: not requests(job="count_async"), 10, "the request is passed on")
    assert count_runs("count_async") == 1


def test_a_request_for_a_quarantined_job_waits_until_the_job_can_run(monkeypatch, caplog):
    from everbell.django import outbox

    find_job = outbox.jobs.find
    lookups = []

    async def find_quarantined(*args):
        job = await find_job(*args)
        lookups.append(job.name)
        return replace(job, quarantined="unknown time zone")

    runs_before = count_runs("of-task")
    monkeypatch.setattr(outbox, "REFUSED_US", 1)  # no pause before the next try

    # During the quarantine, the runner keeps the request and tries again.
    with monkeypatch.context() as quarantine:
        quarantine.setattr(outbox.jobs, "find", find_quarantined)
        request_job("of-task")
        until(lambda: len(lookups) > 2 or not requests(job="of-task"), 10, "three tries")
        assert requests(job="of-task").exists()

    # Afterwards, the request becomes one run. The problem was logged only once.
    until(lambda: not requests(job="of-task"), 10, "the request is passed on")
    assert count_runs("of-task") == runs_before + 1
    assert caplog.text.count("unknown time zone") == 1


def test_requests_for_a_job_share_the_run_that_is_waiting():
    with connect() as client:
        client.jobs.hold("count-users-outside")
        client.jobs.run("count-users-outside", kwargs={"other": "parameters"})

    request_job_and_wait("count-users-outside", times=3)

    # One run has other parameters, and the three requests share the second.
    assert count_runs("count-users-outside") == 2


# --- problems in the settings ---------------------------------------------------------------------


def test_a_misspelled_option_of_a_backend_is_refused(backend):
    with pytest.raises(ImproperlyConfigured, match=r"TASKS\['mail'\]\['OPTIONS'\].*retrys"):
        backend.EverbellBackend("mail", {"OPTIONS": {"retrys": 3}})


def test_a_check_explains_that_the_backend_needs_the_application(tasks, monkeypatch):
    default_backend = tasks.add.get_backend()
    assert not list(default_backend.check())

    monkeypatch.setattr("django.apps.apps.is_installed", lambda _: False)

    [problem] = default_backend.check()
    assert problem.id == "everbell.E004"


@pytest.mark.system
def test_a_task_of_an_unknown_backend_waits_and_the_runner_continues(tasks, runner, caplog):
    """As after a deployment that renames a backend."""
    with transaction.atomic():
        request = requests(id=tasks.add.using(backend="apart").enqueue(1).id)
        request.update(job="add (old)", input=request.get().input.replace("apart", "old"))

    until(lambda: runner.failure or "TASKS has no backend 'old'" in caplog.text, 10, "the message")

    assert not runner.failure
    next_task = ended(tasks.add.enqueue(1))
    assert next_task.return_value == 1
    still_waiting, _ = request.delete()
    assert still_waiting == 1


# --- failed tasks in the admin --------------------------------------------------------------------


@pytest.fixture
def superuser():
    from django.contrib.auth.models import User
    from django.test import Client

    user, _ = User.objects.get_or_create(username="root", is_staff=True, is_superuser=True)
    browser = Client()
    browser.force_login(user)
    return browser


@pytest.fixture
def repaired(tasks):
    """Three tasks have failed. Return the result and the run of the one that a retry has done."""
    with connect() as client:
        client.failed.dismiss()
        results = [ended(tasks.fail_until_fixed.enqueue(name)) for name in ("a", "b", "c")]
        tasks.MAY_END.set()
        run = next(iter(client.failed.list(job=tasks.fail_until_fixed.module_path))).run
        retry = client.runs.retry(run)
        until(lambda: client.runs.get(retry).ended, 20, "the end of the retry")
    return results[0], run


def test_the_result_of_a_task_is_that_of_its_successful_retry(repaired):
    result, _ = repaired

    result.refresh()

    assert result.status == "SUCCESSFUL"
    assert result.return_value == "a"
    assert result.attempts == 2
    assert [error.exception_class for error in result.errors] == [ConnectionError]


def test_the_list_counts_the_tasks_that_its_link_shows(superuser, repaired):
    _, run = repaired

    jobs = superuser.get(f"{ADMIN_JOBS}?state=failed").text
    link = re.search(r'href="([^"]+)">2 tasks not done<', jobs)[1]
    undone = superuser.get(unescape(link)).text

    assert undone.count(">Retry<") == 2
    assert run.id not in undone


def test_the_admin_offers_no_repeat_while_a_retry_is_under_way(superuser, tasks, repaired):
    _, done = repaired
    with connect() as client:
        run = next(iter(client.failed.list(job=done.job))).run
        hold = client.jobs.hold(done.job)
        retry = client.runs.retry(run)

        failed = superuser.get(f"{ADMIN_JOBS}runs/?job={run.job_id}&state=failed").text

        client.runs.cancel(retry)
        client.holds.release(hold)
    assert "A retry is under way" in failed
    assert f"{run.id}/retry/" not in failed
    assert f"{done.id}/retry/" in failed


def test_the_admin_asks_before_it_repeats_a_task_that_is_done(superuser, tasks, repaired):
    _, run = repaired
    failed = superuser.get(f"{ADMIN_JOBS}runs/?job={run.job_id}&state=failed").text
    assert "Done by a retry" in failed

    question = superuser.post(f"{ADMIN_JOBS}runs/{run.id}/retry/")
    assert "has already done this work" in question.text
    assert tasks.STARTED == ["a"]

    admin_forms.send(superuser, question)
    until(lambda: tasks.STARTED == ["a", "a"], 20, "the repeat")
