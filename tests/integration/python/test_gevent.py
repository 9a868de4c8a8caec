"""Under gevent, the node and a view each have their own event loop in one thread."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

PROGRAM = """
from gevent import monkey
monkey.patch_all()

import asyncio, contextlib, faulthandler, os, sys, threading, traceback
import gevent
from everbell import Everbell

faulthandler.dump_traceback_later(100, exit=True)
app = Everbell("shop", settings={"engine.poll": 0.1})
has_begun = threading.Event()
may_end = threading.Event()
is_same_task = []

@app.job
async def quick():
    return "done"

@app.job
async def blocks():
    task = asyncio.current_task()
    has_begun.set()
    may_end.wait()
    is_same_task.append(asyncio.current_task() is task)

@contextlib.asynccontextmanager
async def transaction(steps):
    try:
        yield
    finally:
        steps.append("closed")

@app.job
async def in_transaction():
    steps = []
    async with transaction(steps):
        has_begun.set()
        await asyncio.to_thread(may_end.wait)
        steps.append("worked")
    return steps

def view(coroutine):
    return gevent.spawn(asyncio.run, coroutine).get(timeout=30)

def job_beside_blocking_view():
    async def blocks_until_a_run_has_ended():
        task = asyncio.current_task()
        assert gevent.spawn(lambda: quick.run_now_sync().result_sync(30)).get() == "done"
        assert asyncio.current_task() is task

    view(blocks_until_a_run_has_ended())
    assert quick.run_now_sync().result_sync(30) == "done"

def view_beside_blocking_job():
    gevent.spawn(blocks.run_now_sync)
    assert has_begun.wait(30)
    assert view(asyncio.sleep(0.01, "answer")) == "answer"
    may_end.set()
    assert quick.run_now_sync().result_sync(30) == "done"
    assert is_same_task == [True]

def view_that_ends_during_a_job():
    async def starts_a_run():
        starting = gevent.spawn(in_transaction.run_now_sync)
        assert has_begun.wait(30)
        return starting.get()

    # At its end, `asyncio.run` closes the async generators that it takes for its own.
    run = view(starts_a_run())
    may_end.set()
    assert run.result_sync(30) == ["worked", "closed"]

app.start_background(delay_s=0)
assert app.wait_background(60)
try:
    globals()[sys.argv[1]]()
except BaseException:
    traceback.print_exc()
    os._exit(1)  # a node whose tasks are gone would never shut down
"""


@pytest.mark.parametrize(
    "story", ["job_beside_blocking_view", "view_beside_blocking_job", "view_that_ends_during_a_job"]
)
@pytest.mark.system
def test_the_node_and_an_async_view_do_not_disturb_each_other(story, tmp_path):
    (tmp_path / "shop.py").write_text(PROGRAM)
    command = [sys.executable, "shop.py", story]
    ended = subprocess.run(command, cwd=tmp_path, text=True, capture_output=True)
    assert ended.returncode == 0, ended.stderr
    assert "Traceback" not in ended.stderr
