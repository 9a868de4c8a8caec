"""Hooks around calls, and failures in the application's log and in Sentry."""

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
    assert results == ["work", "outer inner"]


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
    assert trace.tb_frame.f_code is function.__code__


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


PROGRAM = """
import asyncio, json, logging, os, sys
from everbell import Everbell

app = Everbell("shop", settings={"engine.poll": 0.1})
WITH_SECRET = {"token": "${secret.TOKEN}"}

@app.around
def announce(run):
    print("hook in", os.getpid())
    yield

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
    return "started by the child"

app.start_background(delay_s=0)
if __name__ == "__main__":
    import loguru, sentry_sdk
    from sentry_sdk.integrations.logging import LoggingIntegration
    from everbell.services import secrets

    events = []

    class Local(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            events.extend(filter(None, [envelope.get_event()]))

    app.wait_background(120)
    app.call(secrets.put(app.services, app.actor, "TOKEN", sys.stdin.read()))
    failing = [
        app.add(pay, name="secret", kwargs=WITH_SECRET, retry={"max": 1, "delay": 0}),
        app.add(hangs, kwargs=WITH_SECRET, timeout=0.05),
        app.add(pay, name="open"),
        app.add(in_child, kwargs=WITH_SECRET, mode="subprocess"),
    ]
    reads_log = LoggingIntegration(breadcrumb_level=logging.INFO, event_level=logging.ERROR)
    for integrations, jobs in (([], failing[2:3]), ([reads_log], failing)):
        sentry_sdk.init(
            "http://key@127.0.0.1/1", transport=Local, integrations=integrations,
            auto_enabling_integrations=False, attach_stacktrace=True, release="1",
        )
        for job in jobs:
            run = job.run_now_sync()
            run.wait_sync(120)
    logged = logs.run_now_sync()
    logged.wait_sync(120)
    outputs = [app.call(handle.output()) for handle in (run, logged)]
    pids = [node.pid for node in app.call(app.services.store.list_nodes())]
    print(json.dumps([events, outputs, pids]))
"""


SECRET = "tok-4f9a8c1e77"


@pytest.mark.slow
@pytest.mark.system
def test_a_program_with_sentry_and_other_log_libraries(tmp_path):
    """The program takes seconds to run, so all these checks share one run of it."""
    report = run_program(tmp_path)
    check_that_the_secret_is_hidden(report)
    check_that_sentry_gets_each_final_failure_once(report)
    check_that_the_child_of_a_run_has_the_hook_but_no_node(report)
    check_that_other_log_libraries_reach_the_run_and_the_console(report)


def run_program(directory):
    (directory / "payments.py").write_text(PROGRAM)
    ended = subprocess.run(
        [sys.executable, "payments.py"], cwd=directory, input=SECRET, text=True, capture_output=True
    )
    assert ended.returncode == 0, ended.stderr
    *printed, last_line = ended.stdout.splitlines()
    events, (child_output, logs_output), node_pids = json.loads(last_line)
    return SimpleNamespace(
        stdout=ended.stdout,
        stderr=ended.stderr,
        console="\n".join([ended.stderr, *printed]),
        sentry_events=events,
        child_output=child_output,
        logs_output=logs_output,
        node_pids=node_pids,
    )


def check_that_the_secret_is_hidden(report):
    assert SECRET not in report.stdout  # its last line has Sentry's events
    leaks = {line for line in report.stderr.splitlines() if SECRET in line}
    assert all(line.startswith("calling with") for line in leaks), "only the job's own lines"


def check_that_sentry_gets_each_final_failure_once(report):
    jobs = [event["tags"]["everbell.job"] for event in report.sentry_events]
    errors = [event["exception"]["values"][-1] for event in report.sentry_events]
    # "open" runs twice: with a Sentry that doesn't read the log, and with one that does.
    assert jobs == ["open", "secret", "hangs", "open", "in_child"]
    without_secret, with_secret, timed_out, _, in_child = errors
    assert timed_out["type"] == "TimeoutError"
    assert {error["type"] for error in errors if error is not timed_out} == {"PermissionError"}
    assert [frame["function"] for frame in without_secret["stacktrace"]["frames"]] == ["pay"]
    assert ", in pay" in with_secret["value"]  # its traceback is only a text
    assert in_child["value"].startswith("Bearer *** started by the child")


def check_that_the_child_of_a_run_has_the_hook_but_no_node(report):
    assert len(report.node_pids) == 1, report.stderr
    assert "hook in" in report.child_output
    assert f"hook in {report.node_pids[0]}\n" not in report.child_output


def check_that_other_log_libraries_reach_the_run_and_the_console(report):
    for line in ("from loguru", "from structlog"):
        assert report.logs_output.count(line) == 1
        assert line in report.console
