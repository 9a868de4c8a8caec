"""Hooks around calls, and failures in the application's log and in Sentry."""

import json
import logging
import subprocess
import sys
from contextvars import ContextVar

import pytest

from everbell import Everbell, EverbellError, every
from everbell.testing.kit import freeze

INSIDE = ContextVar("inside", default="")


def plain(divisor=1):
    return INSIDE.get() * (1 // divisor)


async def on_loop(divisor=1):
    return plain(divisor)


@pytest.mark.parametrize("function", [plain, on_loop])
def test_hooks_wrap_each_call_and_cannot_swallow_its_error(function, caplog):
    app, seen = Everbell("shop"), []
    job = app.add(function, every.hour, name="job", check=lambda: "work", retry=1)

    @app.around
    def outer(run):
        INSIDE.set("outer")
        try:
            seen.append((yield))
        except ZeroDivisionError:
            seen.append(run.attempt)

    @app.around
    def inner(run):
        INSIDE.set(INSIDE.get() + " inner")
        yield

    with freeze(app) as time:
        time.advance(hours=1, seconds=1)
        time.run_now(job, divisor=0)
        time.advance(minutes=1)
        assert seen == ["work", "outer inner", 1, 2]
        assert time.last(job).state == "failed"
        assert 'hooks.py", line' not in time.last(job).output.replace("test_hooks", "")
    [record] = [record for record in caplog.records if record.levelno >= logging.ERROR]
    assert record.exc_info[0] is ZeroDivisionError
    assert record.exc_info[2].tb_frame.f_code is function.__code__


@pytest.mark.parametrize(("steps", "words"), [([], "once"), ([1, 2], "once"), (5, "TypeError")])
def test_a_broken_hook_fails_the_attempt(steps, words):
    app = Everbell("shop")
    app.around(lambda run: (yield from steps))
    with pytest.raises(EverbellError, match="not a generator"):
        app.around(on_loop)
    with freeze(app) as time:
        assert words in time.run_now(app.add(print)).error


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


@pytest.mark.slow
def test_sentry_gets_each_final_failure_once_and_no_secret(tmp_path):
    (tmp_path / "payments.py").write_text(PROGRAM)
    secret = "tok-4f9a8c1e77"
    ended = subprocess.run(
        [sys.executable, "payments.py"], cwd=tmp_path, input=secret, text=True, capture_output=True
    )
    assert ended.returncode == 0, ended.stderr
    assert secret not in ended.stdout
    leaks = {line for line in ended.stderr.splitlines() if secret in line}
    assert all(line.startswith("calling with") for line in leaks), "only the job's own lines"
    events, (of_child, logged), pids = json.loads(ended.stdout.splitlines()[-1])
    assert len(pids) == 1, ended.stderr
    errors = [(event["tags"]["everbell.job"], event["exception"]["values"][-1]) for event in events]
    assert [(job, error["type"]) for job, error in errors] == [
        ("open", "PermissionError"),
        ("secret", "PermissionError"),
        ("hangs", "TimeoutError"),
        ("open", "PermissionError"),
        ("in_child", "PermissionError"),
    ]
    assert [frame["function"] for frame in errors[0][1]["stacktrace"]["frames"]] == ["pay"]
    assert ", in pay" in errors[1][1]["value"]
    assert errors[4][1]["value"].startswith("Bearer *** started by the child")
    assert "hook in" in of_child
    assert f"hook in {pids[0]}\n" not in of_child
    for line in ("from loguru", "from structlog"):
        assert logged.count(line) == 1
        assert line in ended.stderr + ended.stdout.rpartition("[[")[0]
