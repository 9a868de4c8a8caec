"""Whom a Django project bills, after crashes, concurrent changes, and beside a second project.

Each customer has a schedule of the job `bill`. A test changes schedules in a new process, and then
starts a real runner and reads which customers that has billed.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import contextmanager
from textwrap import dedent

import pytest

from support.effort import deep_except
from support.offline.loopback_only import python_path
from support.processes.nodes import until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(240)]

MANAGE = """
import sys
from django.core.management import execute_from_command_line

if __name__ == "__main__":
    execute_from_command_line(sys.argv)
"""
JOBS = """
from django.core.management import call_command
from everbell.django import scheduled, schedules

@scheduled()
def bill(customer=""):
    with open("billed", "a") as file:
        print(customer, file=file)

@scheduled()
def run_tests():
    import pytest

    assert pytest.main(["-p", "no:cacheprovider", "-p", "no:django", "check_jobs.py"]) == 0

def subscribe(customer):
    schedules(bill).set(customer, "@every 1s", customer=customer)

@scheduled()
def subscribe_in_thread():
    from everbell.django.under_test import is_under_test

    assert not is_under_test()

@scheduled(mode="subprocess")
def subscribe_in_child():
    subscribe("late")
"""
BEFORE_CODE = """
import os, threading, time
import django
django.setup()
from django.db import connection, transaction
from everbell.django import schedules
from billing.schedules import subscribe
bills = schedules("bill")

def fail():
    raise ZeroDivisionError

def leave_to_runner(change):
    try:
        with transaction.atomic():
            transaction.on_commit(fail)
            change()
    except ZeroDivisionError:
        pass
"""


class Project:
    """A Django project in `home`; `database` is its `DATABASES["default"]`."""

    def __init__(self, home, database, name="settings"):
        self.home = home
        self.database = database
        self.name = name
        self.env = {**os.environ, "DJANGO_SETTINGS_MODULE": name, "PYTHONPATH": python_path(home)}
        (home / "billing").mkdir(exist_ok=True)
        (home / "billing/__init__.py").touch()
        (home / "billing/schedules.py").write_text(JOBS)
        (home / "manage.py").write_text(MANAGE)
        self.configure("")

    def configure(self, line):
        (self.home / f"{self.name}.py").write_text(
            f'SECRET_KEY = "for-tests-only"\nINSTALLED_APPS = ["billing", "everbell.django"]\n'
            f'DATABASES = {{"default": {self.database}}}\n{line}'
        )

    def python(self, *words, code=0):
        command = [sys.executable, *words]
        done = subprocess.run(command, cwd=self.home, env=self.env, capture_output=True, text=True)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def manage(self, words, code=0):
        return self.python("manage.py", *words.split(), code=code)

    def run(self, text, code=0):
        return self.python("-c", BEFORE_CODE + dedent(text), code=code)

    def billed(self):
        path = self.home / "billed"
        return path.read_text().split() if path.exists() else []

    @contextmanager
    def runner(self):
        command = [sys.executable, "manage.py", "scheduled_jobs_runner"]
        with (
            (self.home / "runner.log").open("a") as log,
            subprocess.Popen(command, cwd=self.home, env=self.env, stderr=log) as process,
        ):
            try:
                yield
            finally:
                process.terminate()

    def customers_of_a_runner(self):
        """Start a runner, and return whom it bills while it bills the customer `ann` thrice."""
        (self.home / "billed").unlink(missing_ok=True)
        with self.runner():
            until(lambda: self.billed().count("ann") >= 3, 30, "ann is billed")
        return set(self.billed())


def sqlite(name):
    return {"ENGINE": "django.db.backends.sqlite3", "NAME": name}


def deployed(home, database):
    project = Project(home, database)
    project.manage("migrate")
    project.run("subscribe('ann'); subscribe('bob')")
    return project


@pytest.fixture
def on_postgres(tmp_path, postgres_server):
    server = {"HOST": "127.0.0.1", "PORT": postgres_server.port, "USER": "postgres"}
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": postgres_server.new_database()}
    return deployed(tmp_path, database | server)


@pytest.fixture
def on_sqlite(tmp_path):
    return deployed(tmp_path, sqlite("db.one"))


@pytest.fixture(params=deep_except(["on_postgres"], among=["on_postgres", "on_sqlite"]))
def shop(request):
    return request.getfixturevalue(request.param)


# --- a change commits with its transaction --------------------------------------------------------


def test_a_removal_counts_although_an_earlier_function_raises_at_the_commit(shop):
    shop.run("leave_to_runner(lambda: bills.remove('bob'))")

    assert shop.customers_of_a_runner() == {"ann"}


def test_a_running_runner_stores_the_changes_of_a_killed_process(shop):
    killed_at_the_commit = """
        with transaction.atomic():
            transaction.on_commit(lambda: os.kill(os.getpid(), 9))
            subscribe("cat")
    """
    with shop.runner():
        until(shop.billed, 30, "the runner has started")

        shop.run(killed_at_the_commit, code=-9)

        until(lambda: "cat" in shop.billed(), 30, "cat is billed")


def test_only_the_last_committed_request_of_a_key_runs(shop):
    shop.run("""
        from datetime import timedelta
        from everbell.django import keyed_run

        def request(key, customer):
            keyed_run("bill", key).run_at(timedelta(), customer=customer)

        def move_and_cancel():
            keyed_run("bill", "a").run_at(timedelta(days=1), customer="stale")
            request("a", "moved")
            keyed_run("bill", "b").cancel()
            keyed_run("bill", "unknown").cancel()

        request("b", "cancelled")
        with transaction.atomic():
            request("c", "rolled-back")
            transaction.set_rollback(True)
        leave_to_runner(move_and_cancel)
    """)

    assert shop.customers_of_a_runner() == {"ann", "bob", "moved"}
    assert shop.billed().count("moved") == 1


SECOND_THOUGHTS = """
    from datetime import timedelta
    from everbell.django import keyed_run

    def wait_for_a_later_run():
        keyed_run("bill", "later").run_at(timedelta(), customer="later")
        while not keyed_run("bill", "later").get().finished_us:
            time.sleep(0.05)

    def request_and_change():
        cancelled = keyed_run("bill", "a")
        moved = keyed_run("bill", "b")
        kept = keyed_run("bill", "c")
        cancelled.run_at(timedelta(), customer="cancelled")
        moved.run_at(timedelta(), customer="moved")
        kept.run_at(timedelta(), customer="kept")
        transaction.on_commit(wait_for_a_later_run)
        with transaction.atomic():
            cancelled.cancel()
        moved.run_at(timedelta(days=1), customer="moved")
        with transaction.atomic():
            kept.cancel()
            transaction.set_rollback(True)
"""


def customers_after(project, code):
    """Run code beside a runner, and return whom that has billed, besides its schedules."""
    with project.runner():
        until(project.billed, 30, "the runner has started")
        project.run(dedent(SECOND_THOUGHTS) + code)
        until(lambda: "kept" in project.billed(), 30, "the remaining request runs")
    return set(project.billed()) - {"ann", "bob", "later"}


def test_a_request_never_runs_if_its_transaction_cancels_or_moves_it(shop):
    assert customers_after(shop, "with transaction.atomic(): request_and_change()") == {"kept"}


def test_a_change_in_a_transaction_of_a_second_database_is_refused(on_sqlite):
    on_sqlite.configure(f"DATABASES['other'] = {sqlite('db.two')}")
    code = "with transaction.atomic('other'): schedules('bill', using='other').remove('bob')"

    assert "DATABASE_ROUTERS" in on_sqlite.run(code, code=1)


ROUTED_TO_OTHER = """
DATABASES["other"] = {**DATABASES["default"], "NAME": "other.db"}

class Router:
    def db_for_write(self, model, **_):
        return "other"

DATABASE_ROUTERS = [Router()]
"""


@pytest.mark.deep
def test_with_the_advised_router_a_change_survives_the_second_databases_commit(on_sqlite):
    on_sqlite.configure(ROUTED_TO_OTHER)
    on_sqlite.manage("migrate --database other")
    code = """
    with transaction.atomic("other"):
        transaction.on_commit(lambda: os._exit(0), using="other")
        schedules("bill", using="other").remove("bob")
    """

    on_sqlite.run(code)

    assert on_sqlite.customers_of_a_runner() == {"ann"}


def test_a_request_with_a_key_waits_for_the_runner_that_stores_its_job(tmp_path):
    project = Project(tmp_path, sqlite("db.one"))
    project.manage("migrate")

    project.run("""
        from datetime import timedelta
        from everbell.django import keyed_run
        keyed_run("bill", "a").run_at(timedelta(), customer="cat")
    """)

    with project.runner():
        until(lambda: project.billed() == ["cat"], 40, "cat is billed")


def test_a_savepoint_that_is_rolled_back_changes_nothing(on_postgres):
    on_postgres.run("""
        with transaction.atomic():
            subscribe("cat")
            with transaction.atomic():
                bills.remove("cat")
                bills.remove("bob")
                transaction.set_rollback(True)
    """)

    assert on_postgres.customers_of_a_runner() == {"ann", "bob", "cat"}


def test_a_change_that_was_left_does_not_overwrite_a_later_one(on_postgres):
    on_postgres.run("leave_to_runner(lambda: subscribe('bob')); bills.remove('bob')")

    assert on_postgres.customers_of_a_runner() == {"ann"}


def test_a_refused_change_is_reported_and_delays_no_other(on_postgres):
    on_postgres.run("""
        leave_to_runner(lambda: (bills.pause("cat"), subscribe("cat"), bills.remove("bob")))
    """)

    assert on_postgres.customers_of_a_runner() == {"ann", "cat"}
    assert "bill:cat was refused" in (on_postgres.home / "runner.log").read_text()


@pytest.mark.deep
def test_a_damaged_row_is_reported_and_delays_no_other(on_sqlite):
    on_sqlite.run("""
        from everbell.django.models import ScheduleChanges
        ScheduleChanges.objects.create(id="damaged", due_us=0, lines="{")
        leave_to_runner(lambda: bills.remove("bob"))
    """)

    assert on_sqlite.customers_of_a_runner() == {"ann"}
    assert "the row damaged" in (on_sqlite.home / "runner.log").read_text()


@pytest.mark.deep
def test_concurrent_changes_follow_their_commits_beside_two_runners(on_postgres):
    """Each transaction changes a schedule first, and only then the customer's own row."""
    writers = """
        import random
        from concurrent.futures import ThreadPoolExecutor

        connection.cursor().execute("CREATE TABLE customer (name text PRIMARY KEY, pays bool)")

        def change(name, pays):
            subscribe(name) if pays else bills.remove(name)
            connection.cursor().execute(
                "INSERT INTO customer SELECT %s, %s FROM pg_sleep(random() / 20)"
                " ON CONFLICT (name) DO UPDATE SET pays = excluded.pays",
                [name, pays],
            )

        def write(number):
            name = f"c{number // 6}"
            if random.random() < 0.5:
                leave_to_runner(lambda: change(name, number % 2 == 0))
            else:
                with transaction.atomic():
                    change(name, number % 2 == 0)

        with ThreadPoolExecutor(6) as pool:
            list(pool.map(write, range(48)))
        with connection.cursor() as cursor:
            cursor.execute("SELECT name FROM customer WHERE pays")
            print("paying:", *(name for (name,) in cursor.fetchall()))
    """
    with on_postgres.runner(), on_postgres.runner():
        until(on_postgres.billed, 30, "a runner has started")
        printed = on_postgres.run(writers)

    # A warning may be printed too, if a schedule is removed while it runs.
    [paying] = [line.split()[1:] for line in printed.splitlines() if line.startswith("paying:")]

    assert on_postgres.customers_of_a_runner() == {"ann", "bob", *paying}


@pytest.mark.deep
def test_a_change_before_our_migration_is_stored_at_the_commit(shop):
    shop.manage("migrate everbell 0002")

    shop.run("with transaction.atomic(): bills.remove('bob')")

    assert shop.customers_of_a_runner() == {"ann"}


@pytest.mark.deep
def test_a_transaction_that_has_only_read_changes_schedules_beside_a_writer(on_sqlite):
    on_sqlite.run("""
        import sqlite3
        from django.db import connection
        writer = sqlite3.connect("db.one", isolation_level=None)
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute("SELECT count(*) FROM django_migrations")
            writer.execute("BEGIN IMMEDIATE")
            subscribe("eve")
            writer.execute("ROLLBACK")
            bills.remove("eve")
            subscribe("kim")
    """)

    assert on_sqlite.customers_of_a_runner() == {"ann", "bob", "kim"}


@pytest.mark.deep
def test_a_change_outside_a_transaction_fails_no_transaction_that_has_read(on_sqlite):
    on_sqlite.run("""
        import sqlite3
        other = sqlite3.connect("db.one", isolation_level=None)
        other.execute("PRAGMA journal_mode = WAL")  # here, any write in between fails it
        other.execute("BEGIN")
        other.execute("SELECT * FROM django_migrations").fetchall()
        subscribe("cat")
        other.execute("DELETE FROM django_migrations WHERE app = ''")
    """)

    assert on_sqlite.customers_of_a_runner() == {"ann", "bob", "cat"}


WHILE_STORING = """
    from everbell.django import schedule_changes

    def before_next_store(function):
        store = schedule_changes._store

        def store_later(*args):
            schedule_changes._store = store
            function()
            return store(*args)

        schedule_changes._store = store_later
"""


@pytest.mark.deep
def test_others_can_write_to_sqlite_while_a_change_is_stored(on_sqlite):
    code = """
    import sqlite3
    other = sqlite3.connect("db.one", isolation_level=None, timeout=0)
    before_next_store(lambda: other.execute("DELETE FROM django_migrations WHERE app = ''"))
    with transaction.atomic():
        subscribe("cat")
    """

    on_sqlite.run(WHILE_STORING + code)

    assert on_sqlite.customers_of_a_runner() == {"ann", "bob", "cat"}


@pytest.mark.deep
def test_a_change_that_is_stored_slowly_does_not_overwrite_a_later_one(shop):
    code = """
    removal = threading.Thread(target=bills.remove, args=["cat"])
    before_next_store(lambda: (removal.start(), removal.join(1)))
    with transaction.atomic():
        subscribe("cat")
    """

    shop.run(WHILE_STORING + code)

    assert shop.customers_of_a_runner() == {"ann", "bob"}


def test_a_change_outside_a_transaction_is_kept_during_an_outage(on_sqlite):
    code = """
    from everbell.domain.errors import StoreUnavailable

    def fail_always():
        before_next_store(fail_always)
        raise StoreUnavailable("down")

    before_next_store(fail_always)
    subscribe("cat")
    """

    on_sqlite.run(WHILE_STORING + code)

    assert on_sqlite.customers_of_a_runner() == {"ann", "bob", "cat"}


@pytest.mark.deep
def test_a_job_that_runs_tests_does_not_redirect_later_changes(on_sqlite):
    (on_sqlite.home / "check_jobs.py").write_text(
        "from everbell.django.client import connect\n"
        "def test_it():\n"
        "    with connect() as client:\n"
        "        client.jobs.disable('subscribe_in_child')\n"
    )
    with on_sqlite.runner():
        for job in ("run_tests", "subscribe_in_thread", "subscribe_in_child"):
            on_sqlite.manage(f"everbell job run {job} --wait")

        until(lambda: "late" in on_sqlite.billed(), 30, "the new customer is billed")

    jobs = json.loads(on_sqlite.manage("everbell job list --json"))["data"]
    assert all(job["enabled"] for job in jobs)


# --- a second project, whose file `db.two` leads to the same database of Everbell -----------------


@pytest.fixture
def second(on_sqlite):
    return Project(on_sqlite.home, sqlite("db.two"), "second_settings")


@pytest.mark.deep
def test_a_second_project_is_refused_until_it_has_the_advised_setting(on_sqlite, second):
    refusal = second.manage("migrate", code=1)
    assert "another Django project" in second.manage("scheduled_jobs_runner", code=1)
    assert "another Django project" in second.run("bills.remove('bob')", code=1)
    assert "another Django project" in second.manage("scheduled_jobs run bill", code=1)

    second.configure(re.search(r"EVERBELL = \{.*?\}", refusal)[0])

    assert "created: bill" in second.manage("migrate")
    assert on_sqlite.customers_of_a_runner() == {"ann", "bob"}


def test_a_staging_copy_starts_no_runner(on_sqlite, second):
    shutil.copy(on_sqlite.home / "db.one", on_sqlite.home / "db.two")

    assert "another Django project" in second.manage("scheduled_jobs_runner", code=1)


@pytest.mark.deep
def test_a_renamed_database_keeps_its_jobs_with_the_advised_name(on_sqlite, second):
    (on_sqlite.home / "db.one").rename(on_sqlite.home / "db.two")
    assert 'use the name "default"' in second.manage("migrate", code=1)

    second.configure('EVERBELL = {"project": "default"}')

    assert second.customers_of_a_runner() == {"ann", "bob"}
