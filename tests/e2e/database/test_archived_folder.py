"""No accepted write is lost because an application reads the files of its SQLite database."""

import contextlib
import json
import os
import subprocess
import sys

import pytest

from everbell.domain.run import RunKey
from everbell.stores.sqlite import file_locks
from everbell.stores.sqlite.connection import open_writer
from everbell.stores.sqlite.worker import Transaction
from support.applications import archiving_app
from support.effort import EFFORT
from support.processes import program
from support.processes.nodes import until
from support.processes.web_servers import rows

pytestmark = [
    pytest.mark.basic,
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux has OFD locks"),
]

OTHER_WRITER = """
import contextlib, sys
from everbell.domain.errors import StoreUnavailable
from everbell.stores.sqlite.connection import open_writer
from everbell.stores.sqlite.worker import Transaction

db = open_writer(sys.argv[1], synchronous="off", busy_timeout_s=0.05)
writer = Transaction(db, sys.argv[1], write=True)
with contextlib.closing(writer), contextlib.suppress(StoreUnavailable):
    writer.run(lambda sql: sql.execute("INSERT INTO notes VALUES ('other')"))
    print("other")
"""
OTHER_READER = """
import sqlite3, sys
for [note] in sqlite3.connect(sys.argv[1]).execute("SELECT * FROM notes"):
    print(note)
"""
TWO_CREATORS = """
import multiprocessing, os, sys, threading
from everbell.stores.sqlite.connection import open_writer

def keep_reading(path):
    while True:
        if os.path.exists(path):
            open(path).close()

def create(path):
    threading.Thread(target=keep_reading, args=[path], daemon=True).start()
    open_writer(path, synchronous="off", busy_timeout_s=60).close()

for number in range(5):
    with multiprocessing.get_context("fork").Pool(2) as pool:
        pool.map(create, [f"{sys.argv[1]}-{number}"] * 2)
print("created")
"""


def lines(path):
    return path.read_text().splitlines() if path.exists() else []


class Shop:
    """The processes of ``archiving_app`` in one directory, and commands beside them."""

    def __init__(self, home):
        self.home = home
        self.url = f"sqlite:///{home}/data/everbell.db"
        self.env = os.environ | {
            "EVERBELL_DATABASE_URL": self.url,
            "EVERBELL_SECRET_KEY": "ab" * 32,
        }
        self.processes = []
        self._accepted_by_commands = []

    def start(self, role):
        command = [sys.executable, "-P", archiving_app.__file__, role]
        process = subprocess.Popen(command, cwd=self.home, env=self.env)
        self.processes.append(process)
        return process

    def accepted_by(self, process):
        return lines(self.home / f"accepted-{process.pid}")

    def accepted(self):
        return set(self._accepted_by_commands).union(*map(self.accepted_by, self.processes))

    def slots(self):
        return lines(self.home / "slots")

    def write_beside(self, *processes):
        """Run commands until each of these processes has stored more reminders."""
        goals = {process: len(self.accepted_by(process)) + 5 * EFFORT for process in processes}

        def have_written():
            words = ["job", "run", "remind", "--at", "24h", "--json"]
            command = program.run(words, self.home, self.env)
            assert command.returncode == 0, command.stdout + command.stderr
            self._accepted_by_commands.append(json.loads(command.stdout)["data"]["id"])
            assert all(process.poll() is None for process in processes)
            return all(len(self.accepted_by(process)) >= goal for process, goal in goals.items())

        until(have_written, 20 * EFFORT, "each process stores reminders")


@pytest.fixture
def shop(tmp_path):
    (tmp_path / "data").mkdir()
    shop = Shop(tmp_path)
    yield shop
    for process in shop.processes:
        process.kill()
        process.wait(60)


@pytest.mark.slow
@pytest.mark.timeout(240 * EFFORT)
def test_nothing_is_lost_while_all_processes_archive_and_one_is_killed(shop):
    killed = shop.start("node")
    survivor = shop.start("node")
    until(lambda: shop.accepted_by(killed), 20, "the jobs are stored")
    web = shop.start("web")

    shop.write_beside(killed, survivor, web)
    killed.kill()
    slot_goal = len(shop.slots()) + EFFORT
    shop.write_beside(survivor, web)
    until(lambda: len(shop.slots()) >= slot_goal, 20 + EFFORT, "the schedule continues")
    survivor.kill()
    shop.write_beside(web)  # now the log is recovered, deleted and created between the calls
    (shop.home / "stop").touch()

    assert web.wait(60) == 0
    assert rows(shop.url, "PRAGMA integrity_check") == [("ok",)]
    keys = rows(shop.url, "SELECT slot_us, job_id, trigger_id FROM runs")
    assert shop.accepted() - {RunKey(*key).id for key in keys} == set()
    assert sorted(shop.slots()) == sorted(set(shop.slots()))


def printed_by(script, database):
    command = [sys.executable, "-c", script, str(database)]
    return set(subprocess.check_output(command, text=True, timeout=60).split())


@contextlib.contextmanager
def writer_of_notes(database):
    db = open_writer(str(database), synchronous="off", busy_timeout_s=5)
    with contextlib.closing(Transaction(db, str(database), write=True)) as writer:
        writer.run(lambda sql: sql.execute("CREATE TABLE notes (note TEXT)"))
        yield writer


@pytest.mark.parametrize(("has_ofd_locks", "lost"), [(True, set()), (False, {"own"})])
def test_only_ofd_locks_keep_another_process_from_deleting_the_log(
    has_ofd_locks, lost, sqlite_file, monkeypatch
):
    if not has_ofd_locks:
        monkeypatch.setattr(file_locks, "_set_lock", lambda *_: True)

    with writer_of_notes(sqlite_file) as writer:
        archiving_app.archive(sqlite_file.parent)
        printed_by(OTHER_WRITER, sqlite_file)
        writer.run(lambda sql: sql.execute("INSERT INTO notes VALUES ('own')"))

        assert {"own", "other"} - printed_by(OTHER_READER, sqlite_file) == lost


@pytest.mark.parametrize("has_flock", [True, False])
def test_only_flock_keeps_another_process_out_of_a_write(has_flock, sqlite_file, monkeypatch):
    if not has_flock:
        monkeypatch.setattr(file_locks.Connection, "_lock_wal", lambda *_: None)

    def write_during_backup(sql):
        sql.execute("INSERT INTO notes VALUES ('own')")
        archiving_app.archive(sqlite_file.parent)
        return {"own"} | printed_by(OTHER_WRITER, sqlite_file)

    with writer_of_notes(sqlite_file) as writer:
        accepted = writer.run(write_during_backup)

        lost = accepted - printed_by(OTHER_READER, sqlite_file)
        assert lost == (set() if has_flock else {"other"})


@pytest.mark.system
def test_two_processes_create_the_database_while_both_read_its_file(tmp_path):
    assert printed_by(TWO_CREATORS, tmp_path / "everbell.db") == {"created"}
