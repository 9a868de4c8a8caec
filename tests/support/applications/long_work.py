"""Functions that outlast a shutdown. Each notes its program in the file `pids`.

The file `noticed` appears if a function or its program gets past that point in any way.
"""

import atexit
import logging
import multiprocessing
import os
import subprocess
import threading
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import contextmanager
from functools import cache
from multiprocessing.shared_memory import SharedMemory
from pathlib import Path

FORK_SERVER = multiprocessing.get_context("forkserver")
SPAWN = multiprocessing.get_context("spawn")


@contextmanager
def never_left():
    try:
        yield
    finally:
        Path("noticed").touch()


@never_left()
def program(_=None, prefix=""):
    subprocess.run(f"{prefix}echo $$ >> pids; sleep 600; touch noticed", shell=True, check=False)


def stubborn_program():
    program(prefix="trap '' TERM; ")


def thread_pool():
    with ThreadPoolExecutor(1) as pool:
        for _ in range(3):
            pool.submit(program)


def busy_thread_pool():
    with ThreadPoolExecutor(2) as pool:
        pool.submit(time.sleep, 600)
        pool.submit(program)


def plain_pool():
    with multiprocessing.Pool(2) as pool, never_left():
        pool.map(program, [1])


def process_pool():
    # The later tasks are too large for the pipe, so the queue's thread is blocked too.
    with ProcessPoolExecutor(1) as pool, never_left():
        list(pool.map(program, [b"x" * 2**20] * 3))


def spawned_pool():
    """Its workers keep the pipe of multiprocessing's resource tracker open."""
    with ProcessPoolExecutor(1, SPAWN) as pool, never_left():
        pool.submit(program).result()


def pool_in_system_call():
    """Unlike ``subprocess``, ``os.system`` also passes the tracker's pipe to the program."""
    with SPAWN.Pool(1) as pool, never_left():
        pool.map(os.system, ["echo $$ >> pids; sleep 600; touch noticed"])


@cache
def shared_pool():
    return ProcessPoolExecutor(1, FORK_SERVER)


def _start_shared_pool_in_another_thread():
    thread = threading.Thread(target=lambda: shared_pool().submit(int).result())
    thread.start()
    thread.join()


def beside_idle_pool():
    _start_shared_pool_in_another_thread()
    program()


@never_left()
def in_shared_pool():
    _start_shared_pool_in_another_thread()
    shared_pool().submit(program).result()


@never_left()
def logging_loop():
    subprocess.run("echo $$ >> pids", shell=True, check=True)
    logger = logging.Logger("loop")  # noqa: LOG001 - outside the node's log
    logger.addHandler(logging.FileHandler("/dev/null"))
    while True:
        logger.warning("next row")
        time.sleep(0)


@never_left()
def full_queue():
    queue = multiprocessing.JoinableQueue()
    for _ in range(3):
        queue.put(b"x" * 2**20)  # too large for the pipe, so the queue's thread is blocked
    multiprocessing.Process(target=time.sleep, args=(600,), daemon=True).start()
    subprocess.run("echo $$ >> pids", shell=True, check=True)
    queue.join()


@never_left()
def feeds_program():
    line = "echo $$ >> pids; cat; touch noticed"
    with subprocess.Popen(line, shell=True, stdin=subprocess.PIPE):
        time.sleep(600)


def feeds_program_during_slow_exit():
    atexit.register(time.sleep, 6)
    feeds_program()


@never_left()
def reads_program():
    line = "echo $$ >> pids; yes; touch noticed"
    with subprocess.Popen(line, shell=True, stdout=subprocess.PIPE):
        time.sleep(600)


def closes_input_at_exit():
    server = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
    atexit.register(server.communicate)
    program()


def shared_memory():
    memory = SharedMemory(create=True, size=1)
    Path("memory").write_text(memory.name)
    program()


def without_private_name():
    del threading._register_atexit
    program()


def broken_pool():
    """Succeed when it is repeated."""
    if not Path("pids").exists():
        with ProcessPoolExecutor(1) as pool:
            pool.submit(program).result()
