"""A fork pauses the connections no longer than it must, and its child leaves SQLite alone."""

import subprocess
import sys

import pytest

PRELUDE = """
import asyncio, multiprocessing, os, signal, subprocess, sys, threading, time
from everbell.stores.sqlite import file_locks
from everbell.stores.sqlite.connection import open_writer
from everbell.stores.sqlite.worker import Transaction

path = sys.argv[1]

def writer():
    return Transaction(open_writer(path, synchronous="off", busy_timeout_s=5), path, write=True)

def write(transaction, name):
    transaction.run(lambda sql: sql.execute("INSERT INTO meta VALUES (?, 'note')", (name,)))

def in_thread(call):
    thread = threading.Thread(target=call, daemon=True)
    thread.start()
    thread.join(20)
    assert not thread.is_alive(), "the connection is still paused"

def occupy(transaction):
    taken = threading.Event()
    def hold():
        with transaction.db.in_use:
            taken.set()
            threading.Event().wait()
    threading.Thread(target=hold, daemon=True).start()
    taken.wait()

def in_process(target):
    child = multiprocessing.get_context("fork").Process(target=target)
    child.start()
    child.join()
    assert child.exitcode == 0

def require_open():
    assert first.db.filename  # it raises an error on a closed connection

first = writer()
file_locks._FORK_WAIT_S = 600
"""

SCENARIOS = {
    "a signal while the fork waits": """
occupy(second := writer())
signal.signal(signal.SIGALRM, lambda *_: sys.exit())
signal.setitimer(signal.ITIMER_REAL, 0.2)
if not os.fork():
    os._exit(0)
in_thread(lambda: write(first, "after"))
in_thread(writer)
""",
    "a signal during the fork itself": """
def interrupt(frame, event, _):
    if frame.f_code.co_name == "after_fork_in_parent":
        raise KeyboardInterrupt  # this also ends the tracing
sys.settrace(interrupt)
if not os.fork():
    os._exit(0)
in_thread(lambda: write(first, "after"))
""",
    "a program doesn't wait for a transaction": """
import uvloop
occupy(first)
async def start():
    await (await asyncio.create_subprocess_exec("true")).wait()
uvloop.run(start())
subprocess.run(["true"], preexec_fn=os.setsid, check=True)
""",
    "a child that doesn't use the database closes nothing": """
subprocess.run(["true"], preexec_fn=require_open, check=True)
in_process(require_open)
""",
    "a child that uses the database": """
in_process(lambda: write(writer(), "child"))
write(first, "parent")
assert first.db.execute("SELECT count(*) FROM meta WHERE value = 'note'").get == 2
""",
    "a daemon keeps its own files": """
def reuse_descriptors():
    os.closerange(3, 200)
    return [os.open(os.devnull, os.O_RDONLY) for _ in range(50)]

def daemon():
    if pid := os.fork():
        os._exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    files = reuse_descriptors()
    write(writer(), f"daemon {os.getpid()}")
    assert all(os.path.samestat(os.fstat(file), os.stat(os.devnull)) for file in files)
    os._exit(0)

def without_second_fork():
    files = reuse_descriptors()
    try:
        writer()
    except file_locks.StoreUnavailable as error:
        assert "spawn" in error.hint
    assert all(os.path.samestat(os.fstat(file), os.stat(os.devnull)) for file in files)

in_process(daemon)
in_process(without_second_fork)
daemon()
""",
}


@pytest.mark.parametrize("name", SCENARIOS)
def test_a_fork(sqlite_file, name):
    words = [sys.executable, "-c", PRELUDE + SCENARIOS[name], sqlite_file]

    done = subprocess.run(words, capture_output=True, text=True, timeout=40, check=False)

    assert done.returncode == 0, done.stderr
