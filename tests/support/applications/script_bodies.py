"""Functions that do what real scripts do. Each returns what shows whether its work was right."""

import argparse
import asyncio
import contextlib
import io
import multiprocessing
import os
import signal
import sqlite3
import subprocess
import sys
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path

import click

FORK = multiprocessing.get_context("fork")
CONNECTION = sqlite3.connect(":memory:")
BODIES = {}


def body(function):
    BODIES[function.__name__] = function
    return function


def _listening_ports(_=None):
    import psutil

    connections = psutil.Process().net_connections("all")
    return [it.laddr for it in connections if it.status == "LISTEN" or "sock" in str(it.laddr)]


@body
def forked_pool():
    with FORK.Pool(2) as pool:
        return pool.map(abs, [-1, -2])


@body
def pool_that_replaces_workers():
    with FORK.Pool(1, maxtasksperchild=1) as pool:
        return pool.map(abs, [-1, -2, -3], chunksize=1)


@body
def terminated_child():
    child = FORK.Process(target=time.sleep, args=(600,))
    child.start()
    child.terminate()
    child.join(20)
    code = child.exitcode
    child.kill()
    return code


@body
def ports_of_a_fork():
    with FORK.Pool(1) as pool:
        return pool.apply(_listening_ports)


@body
def process_pool():
    with ProcessPoolExecutor(2, FORK) as pool:
        return list(pool.map(abs, [-1, -2]))


@body
def thread_pool():
    with ThreadPoolExecutor(2) as pool:
        return list(pool.map(abs, [-1, -2]))


@body
def terminated_program():
    with subprocess.Popen(["sleep", "600"]) as program:
        program.terminate()
    return program.returncode


@body
def own_event_loop():
    return asyncio.run(asyncio.sleep(0, "slept"))


@body
def redirected_output():
    with contextlib.redirect_stdout(io.StringIO()) as report:
        sys.stdout.write("row")
    return report.getvalue()


@body
def directory_for_a_while():
    Path("work").mkdir(exist_ok=True)
    with contextlib.chdir("work"):
        return Path.cwd().name


@body
def changed_directory():
    Path("sub").mkdir(exist_ok=True)
    os.chdir("sub")
    return Path.cwd().parts.count("sub")


@body
def changed_umask():
    return os.umask(0)


@body
def wrapped_output():
    sys.stdout = io.TextIOWrapper(sys.stdout.buffer, encoding="utf-8")
    return sys.stdout.write("\n")


@body
def reopened_output():
    sys.stdout = os.fdopen(sys.stdout.fileno(), "w", 1)
    return sys.stdout.write("\n")


@body
def parsed_arguments():
    parser = argparse.ArgumentParser()
    parser.add_argument("--days", default=3)
    return parser.parse_args().days


@body
def click_command():
    calls = []
    command = click.Command("report", callback=lambda: calls.append("called"))
    try:
        command()
    except SystemExit as end:
        if end.code:
            raise
    return calls


@body
def alarm_timeout():
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    return signal.alarm(0)


@body
def shared_connection():
    return CONNECTION.execute("SELECT 7").fetchone()[0]


@body
def chosen_start_method():
    multiprocessing.set_start_method("fork")
    return multiprocessing.get_start_method()


def neighbour():
    """Print, and return what other jobs may have changed."""
    sys.stdout.write("still here")
    os.fstat(1)
    umask = os.umask(0o077)
    os.umask(umask)
    return [str(Path.cwd()), umask]
