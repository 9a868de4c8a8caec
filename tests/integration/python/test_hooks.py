"""Hooks around calls, and failures in the application's log and in Sentry.

A hook (`app.around`) is a generator. The job's function runs at its `yield`, which returns the
result or raises the error. `freeze(app)` runs the jobs in virtual time.
"""

import contextlib
import json
import logging
import subprocess
import sys
from contextvars import ContextVar
from types import SimpleNamespace

import pytest

from everbell import Everbell, EverbellError, every
from everbell.testing.kit import freeze

INSIDE = ContextVar("inside", default="")


def plain(divisor=1):
    """Return what the hooks have set, or fail if ``divisor`` is 0."""
    return INSIDE.get() * (1 // divisor)


async def on_loop(divisor=1):
    return plain(divisor)


for_sync_and_async = pytest.mark.parametrize("function", [plain, on_loop])


@for_sync_and_async
def test_hooks_wrap_the_check_and_the_function_with_the_first_hook_outside(function):
    app = Everbell("shop")
    app.add(function, every.hour, name="job", check=lambda: "work")
    results = []

    @app.around
    def outer(run):
        INSIDE.set("outer")
        result = yield
        results.append(result)

    @app.around
    def inner(run):
        INSIDE.set(INSIDE.get() + " inner")
        yield

    with freeze(app) as time:
        time.advance(hours=1, seconds=1)

    check_result, function_result = results
    assert check_result == "work"
    assert function_result == "outer inner"


@for_sync_and_async
def test_a_hook_sees_the_error_of_each_attempt_and_cannot_swallow_it(function):
    app = Everbell("shop")
    job = app.add(function, name="job", retry=1)
    failed_attempts = []

    @app.around
    def swallows(run):
        try:
            yield
        except ZeroDivisionError:
            failed_attempts.append(run.attempt)

    with freeze(app) as time:
        time.run_now(job, divisor=0)
        time.advance(minutes=1)

        assert time.last(job).state == "failed"
    assert failed_attempts == [1, 2]


@for_sync_and_async
def test_the_final_failure_is_logged_once_without_the_frames_of_hooks(function, caplog):
    app = Everbell("shop")
    job = app.add(function, name="job", retry=1)

    @app.around
    def swallows(run):
        with contextlib.suppress(ZeroDivisionError):
            yield

    app.around(yields_once)

    with freeze(app) as time:
        time.run_now(job, divisor=0)
        time.advance(minutes=1)
        output = time.last(job).output

    assert "ZeroDivisionError" in output
    assert "attempts/hooks.py" not in output

    [record] = [record for record in caplog.records if record.levelno >= logging.ERROR]
    error_type, _, trace = record.exc_info
    assert error_type is ZeroDivisionError
    assert trace.tb_frame.f_code is function.__code__, "the traceback begins in the job's function"


def yields_once(run):
    yield


def never_yields(run):
    yield from ()


def yields_twice(run):
    yield
    yield


def raises_before_its_yield(run):
    int(None)
    yield


@pytest.mark.parametrize(
    ("hook", "error"),
    [
        (never_yields, "must yield exactly once"),
        (yields_twice, "must yield exactly once"),
        (raises_before_its_yield, "TypeError"),
    ],
)
def test_a_broken_hook_fails_the_attempt(hook, error):
    app = Everbell("shop")
    app.around(hook)
    job = app.add(print)

    with freeze(app) as time:
        assert error in time.run_now(job).error


def test_a_hook_must_be_a_generator():
    with pytest.raises(EverbellError, match="not a generator"):
        Everbell("shop").around(on_loop)


# --- a real program with Sentry, loguru and structlog ---------------------------------------------

SECRET = "tok-4f9a8c1e77"


@pytest.mark.slow
@pytest.mark.system
def test_a_program_with_sentry_and_other_log_libraries(tmp_path):
    """The program takes seconds to run, so all these checks share one run of it."""
    report = run_program(tmp_path)

    # The secret is not in Sentry's events, and only in the log lines that the job wrote itself.
    assert SECRET not in report.stdout  # its last line has the events
    lines_with_secret = [line for line in report.stderr.splitlines() if SECRET in line]
    for line in lines_with_secret:
        assert line.startswith("calling with")

    # Sentry gets one event for each failed run, even after a retry, and even if it reads the log.
    reported_jobs = [event["tags"]["everbell.job"] for event in report.sentry_events]
    assert reported_jobs == ["no_secret", "with_secret", "hangs", "no_secret", "in_child"]

    # Each event has the error of its run.
    errors = [event["exception"]["values"][-1] for event in report.sentry_events]
    no_secret, with_secret, hangs, no_secret_again, in_child = errors
    assert hangs["type"] == "TimeoutError"
    for error in (no_secret, with_secret, no_secret_again, in_child):
        assert error["type"] == "PermissionError"

    # Without a secret, the event has the job's frames. With one, the traceback is only text.
    functions = [frame["function"] for frame in no_secret["stacktrace"]["frames"]]
    assert functions == ["pay"]
    assert ", in pay" in with_secret["value"]

    # A job in a child process can start another job, and its secret is masked too.
    assert in_child["value"].startswith("Bearer *** result of logs")

    # That child runs the hook itself, and doesn't become a second node.
    assert len(report.node_pids) == 1, report.stderr
    [node_pid] = report.node_pids
    assert "hook in process" in report.in_child_output
    assert f"hook in process {node_pid}\n" not in report.in_child_output

    # The lines of other log libraries reach the run's output once, and also the console.
    for line in ("from loguru", "from structlog"):
        assert report.logs_output.count(line) == 1
        assert line in report.console


def run_program(directory):
    """Run `PROGRAM` with the secret as its input. Return its output and its report's fields."""
    (directory / "payments.py").write_text(PROGRAM)
    ended = subprocess.run(
        [sys.executable, "payments.py"], cwd=directory, input=SECRET, text=True, capture_output=True
    )
    assert ended.returncode == 0, ended.stderr

    *printed, report_line = ended.stdout.splitlines()
    console = "\n".join([ended.stderr, *printed])
    report = json.loads(report_line)
    return SimpleNamespace(stdout=ended.stdout, stderr=ended.stderr, console=console, **report)


PROGRAM = """
import asyncio, json, logging, os, sys
from everbell import Everbell

app = Everbell("shop", settings={"engine.poll": 0.1})
TOKEN = {"token": "${secret.TOKEN}"}

@app.around
def announce(run):
    print("hook in process", os.getpid())
    yield

# Fails, with the token in a log line, a local variable, the error and its cause.
def pay(token=None):
    header = f"Bearer {token}"
    logging.getLogger("shop").warning("calling with %s", header)
    raise PermissionError(header) from KeyError(token)

def in_child(token):
    pay(token + " " + app.jobs["logs"].run_now_sync().result_sync(60))

async def hangs(token):
    await asyncio.Event().wait()

@app.job
def logs():
    import loguru, structlog
    loguru.logger.info("from loguru")
    structlog.get_logger().info("from structlog")
    return "result of logs"

def run_to_its_end(job):
    run = job.run_now_sync()
    run.wait_sync(120)
    return run

app.start_background(delay_s=0)  # the child process reaches this line too
if __name__ == "__main__":
    import loguru, sentry_sdk
    from sentry_sdk.integrations.logging import LoggingIntegration
    from everbell.services import secrets

    events = []

    class CollectEvents(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            events.extend(filter(None, [envelope.get_event()]))

    def start_sentry(integrations):
        sentry_sdk.init(
            "http://key@127.0.0.1/1", transport=CollectEvents, integrations=integrations,
            auto_enabling_integrations=False, attach_stacktrace=True, release="1",
        )

    # Store the secret, and add four jobs that fail.
    app.wait_background(120)
    app.call(secrets.put(app.services, app.actor, "TOKEN", sys.stdin.read()))
    with_secret = app.add(pay, name="with_secret", kwargs=TOKEN, retry={"max": 1, "delay": 0})
    hanging = app.add(hangs, kwargs=TOKEN, timeout=0.05)
    no_secret = app.add(pay, name="no_secret")
    child = app.add(in_child, kwargs=TOKEN, mode="subprocess")
    reads_log = LoggingIntegration(breadcrumb_level=logging.INFO, event_level=logging.ERROR)

    # One job fails with a Sentry that doesn't read the log.
    start_sentry([])
    run_to_its_end(no_secret)

    # All four fail with a Sentry that does. Then `logs` succeeds.
    start_sentry([reads_log])
    run_to_its_end(with_secret)
    run_to_its_end(hanging)
    run_to_its_end(no_secret)
    child_run = run_to_its_end(child)
    logs_run = run_to_its_end(logs)

    print(json.dumps({
        "sentry_events": events,
        "in_child_output": app.call(child_run.output()),
        "logs_output": app.call(logs_run.output()),
        "node_pids": [node.pid for node in app.call(app.services.store.list_nodes())],
    }))
"""
