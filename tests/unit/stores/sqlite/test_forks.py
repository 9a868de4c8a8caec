"""A fork pauses the connections no longer than it must, and its child leaves SQLite alone.

Everbell's hook before a fork pauses each connection, by waiting for its lock `in_use`. The hook
after the fork releases these locks. Forks and signals would disturb pytest, so each test runs a
script in a new process, after `PRELUDE`. The script has the assertions, and must exit with 0.
"""

import subprocess
import sys
import textwrap

PRELUDE = """
import asyncio, multiprocessing, os, signal, subprocess, sys, threading, time
from everbell.stores.sqlite import file_locks
from everbell.stores.sqlite.connection import open_writer
from everbell.stores.sqlite.worker import Transaction

path = sys.argv[1]

def connect():
    return Transaction(open_writer(path, synchronous="off", busy_timeout_s=5), path, write=True)

def write_note(connection, name):
    connection.run(lambda sql: sql.execute("INSERT INTO meta VALUES (?, 'note')", (name,)))

def assert_does_not_block(call):
    # The thread that has forked may own the locks, so only another thread would wait for them.
    thread = threading.Thread(target=call, daemon=True)
    thread.start()
    thread.join(20)
    assert not thread.is_alive(), "the connection is still paused"

def keep_busy_forever(connection):
    taken = threading.Event()
    def hold():
        with connection.db.in_use:
            taken.set()
            threading.Event().wait()
    threading.Thread(target=hold, daemon=True).start()
    taken.wait()

def assert_succeeds_in_multiprocessing_child(target):
    child = multiprocessing.get_context("fork").Process(target=target)
    child.start()
    child.join()
    assert child.exitcode == 0

def fork_child_that_exits():
    if not os.fork():
        os._exit(0)

connection = connect()
file_locks._FORK_WAIT_S = 600  # a fork that waits for a busy connection makes the test time out
"""


def assert_succeeds(script, sqlite_file):
    words = [sys.executable, "-c", PRELUDE + textwrap.dedent(script), sqlite_file]
    done = subprocess.run(words, capture_output=True, text=True, timeout=40, check=False)
    assert done.returncode == 0, done.stderr


def test_connections_continue_after_a_signal_ends_the_wait_of_a_fork(sqlite_file):
    script = """
        # The hook pauses `connection`, and then waits for the busy one until the alarm raises
        # SystemExit in it. Python ignores a hook's exception, and forks all the same.
        busy = connect()
        keep_busy_forever(busy)
        signal.signal(signal.SIGALRM, lambda *_: sys.exit())
        signal.setitimer(signal.ITIMER_REAL, 0.2)

        fork_child_that_exits()

        assert_does_not_block(lambda: write_note(connection, "after"))
        assert_does_not_block(connect)
    """
    assert_succeeds(script, sqlite_file)


def test_connections_continue_after_a_signal_during_the_fork_itself(sqlite_file):
    script = """
        # Such a signal raises its exception at the start of the hook that releases the locks.
        # A trace function raises one at exactly that point, and only once.
        def interrupt_the_hook(frame, event, _):
            if frame.f_code.co_name == "after_fork_in_parent":
                raise KeyboardInterrupt
        sys.settrace(interrupt_the_hook)

        fork_child_that_exits()

        assert_does_not_block(lambda: write_note(connection, "after"))
    """
    assert_succeeds(script, sqlite_file)


def test_starting_a_program_does_not_wait_for_a_busy_connection(sqlite_file):
    script = """
        import uvloop
        keep_busy_forever(connection)

        async def start_with_uvloop():
            program = await asyncio.create_subprocess_exec("true")
            await program.wait()

        # Both of these ways to start a program run the hooks of a fork.
        uvloop.run(start_with_uvloop())
        subprocess.run(["true"], preexec_fn=os.setsid, check=True)
    """
    assert_succeeds(script, sqlite_file)


def test_a_child_that_does_not_use_the_database_closes_no_connection(sqlite_file):
    script = """
        def assert_is_open():
            assert connection.db.filename  # it raises an error on a closed connection

        subprocess.run(["true"], preexec_fn=assert_is_open, check=True)
        assert_succeeds_in_multiprocessing_child(assert_is_open)
    """
    assert_succeeds(script, sqlite_file)


def test_a_child_and_its_parent_can_both_write(sqlite_file):
    script = """
        assert_succeeds_in_multiprocessing_child(lambda: write_note(connect(), "child"))
        write_note(connection, "parent")

        notes = connection.db.execute("SELECT count(*) FROM meta WHERE value = 'note'").get
        assert notes == 2
    """
    assert_succeeds(script, sqlite_file)


def test_connecting_closes_no_file_that_reuses_the_descriptor_of_a_parents_connection(sqlite_file):
    """A daemon closes all descriptors, so its own files get the numbers that SQLite had."""
    script = """
        def reuse_descriptors():
            os.closerange(3, 200)
            return [os.open(os.devnull, os.O_RDONLY) for _ in range(50)]

        def assert_still_open(own_files):
            for file in own_files:
                assert os.path.samestat(os.fstat(file), os.stat(os.devnull))

        def write_as_daemon():
            if pid := os.fork():  # the parent only passes on the daemon's exit code
                os._exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
            own_files = reuse_descriptors()
            write_note(connect(), f"daemon {os.getpid()}")
            assert_still_open(own_files)
            os._exit(0)

        def connect_without_another_fork():
            own_files = reuse_descriptors()
            try:
                connect()
            except file_locks.StoreUnavailable as refusal:
                assert "spawn" in refusal.hint
            assert_still_open(own_files)

        # A daemon that a child of multiprocessing starts can write.
        assert_succeeds_in_multiprocessing_child(write_as_daemon)

        # That child itself may be refused, but it keeps its files too.
        assert_succeeds_in_multiprocessing_child(connect_without_another_fork)

        # A daemon of the main process can write. This step ends the script.
        write_as_daemon()
    """
    assert_succeeds(script, sqlite_file)
