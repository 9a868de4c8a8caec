"""Under gevent, the node and a view each have their own event loop in one thread.

Each test runs a program in a new process, and that program's `story()` has the assertions. gevent
turns threads into greenlets, so a blocking call such as `Event.wait` switches to another greenlet,
even in the middle of a coroutine. `view(coroutine)` plays an async view of a web server.
"""

import subprocess
import sys
from textwrap import dedent

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.system]

SET_UP = """
from gevent import monkey
monkey.patch_all()

import asyncio, contextlib, faulthandler, os, threading, traceback
import gevent
from everbell import Everbell

faulthandler.dump_traceback_later(100, exit=True)
app = Everbell("shop", settings={"engine.poll": 0.1})
job_has_begun = threading.Event()
job_may_end = threading.Event()

@app.job
async def quick():
    return "done"

def run_quick_job():
    return quick.run_now_sync().result_sync(30)

def view(coroutine):
    return gevent.spawn(asyncio.run, coroutine).get(timeout=30)
"""
START_NODE_AND_STORY = """
app.start_background(delay_s=0)
assert app.wait_background(60)
try:
    story()
except BaseException:
    traceback.print_exc()
    os._exit(1)  # a node whose tasks are gone would never shut down
"""


def assert_story_passes(directory, source):
    (directory / "shop.py").write_text(SET_UP + dedent(source) + START_NODE_AND_STORY)
    command = [sys.executable, "shop.py"]
    ended = subprocess.run(command, cwd=directory, text=True, capture_output=True)
    assert ended.returncode == 0, ended.stderr
    assert "Traceback" not in ended.stderr


def test_the_node_runs_a_job_while_a_view_blocks(tmp_path):
    source = """
        async def blocking_view():
            task = asyncio.current_task()
            assert gevent.spawn(run_quick_job).get() == "done"  # blocks until the run has ended
            assert asyncio.current_task() is task, "the view has lost its task"

        def story():
            view(blocking_view())

            assert run_quick_job() == "done", "the node still works after the view"
    """

    assert_story_passes(tmp_path, source)


def test_a_view_runs_while_a_job_blocks(tmp_path):
    source = """
        job_kept_its_task = []

        @app.job
        async def blocks():
            task = asyncio.current_task()
            job_has_begun.set()
            job_may_end.wait()  # blocks the node's loop
            job_kept_its_task.append(asyncio.current_task() is task)

        def story():
            # The job begins, and blocks.
            gevent.spawn(blocks.run_now_sync)
            assert job_has_begun.wait(30)

            # Meanwhile, a view runs to its end.
            assert view(asyncio.sleep(0.01, result="answer")) == "answer"

            # The job continues in its own task, and the node still works.
            job_may_end.set()
            assert run_quick_job() == "done"
            assert job_kept_its_task == [True]
    """

    assert_story_passes(tmp_path, source)


def test_the_end_of_a_view_does_not_close_an_async_generator_of_a_job(tmp_path):
    source = """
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
                job_has_begun.set()
                await asyncio.to_thread(job_may_end.wait)
                steps.append("worked")
            return steps

        async def view_that_starts_the_job():
            starting = gevent.spawn(in_transaction.run_now_sync)
            assert job_has_begun.wait(30)
            return starting.get()

        def story():
            # The job opens its transaction during the view. When the view ends, `asyncio.run`
            # closes the async generators that it takes for its own.
            run = view(view_that_starts_the_job())

            # The transaction is still open, and closes only after the job's work.
            job_may_end.set()
            assert run.result_sync(30) == ["worked", "closed"]
    """

    assert_story_passes(tmp_path, source)
