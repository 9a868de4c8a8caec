"""The tests of a Django project can use Everbell, and never reach its real database.

Each test creates a project whose real database has one schedule, with the key "real", and runs
code of that project in a new process. That code stands directly above or inside the test, and has
its own assertions. If one of them fails, `project.python` fails with the process's output.
"""

import os
import subprocess
import sys
from pathlib import Path
from textwrap import dedent

import django
import pytest

from support.offline.loopback_only import python_path

pytestmark = [pytest.mark.slow, pytest.mark.system]

SETTINGS = """
SECRET_KEY = "for-tests-only"
BASE_DIR = {home!r}
INSTALLED_APPS = ["mails", "everbell.django"]
DATABASES = {{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}}}
{more}
"""
SEPARATE_EVERBELL_FILE = 'EVERBELL = {"database.url": "sqlite:///jobs.db"}'
MANAGE = """
import sys
from django.core.management import execute_from_command_line

if __name__ == "__main__":
    execute_from_command_line(sys.argv)
"""
JOBS = """
from everbell.django import scheduled, schedules

@scheduled()
def digest(user=""):
    pass

@scheduled(mode="subprocess")
def subscribe():
    schedules(digest).set("child", "@daily")
"""
STORE_THE_REAL_SCHEDULE = """
import django
django.setup()
from django.core.management import call_command
from everbell.django import schedules
call_command("migrate", verbosity=0)
schedules("digest").set("real", "@daily")
"""
PRINT_SCHEDULE_KEYS = """
import django
django.setup()
from everbell.django import schedules
print(*(each.key for each in schedules("digest").list()))
"""


class Project:
    """A Django project that has the real schedule ``real``."""

    def __init__(self, home: Path, settings: str = "") -> None:
        self.home = home
        self.temporary = home / "tmp"
        self.temporary.mkdir()
        (home / "mails").mkdir()
        self.write("settings.py", SETTINGS.format(home=str(home), more=settings))
        self.write("manage.py", MANAGE)
        self.write("mails/__init__.py", "")
        self.write("mails/schedules.py", JOBS)
        self.python("-c", STORE_THE_REAL_SCHEDULE)

    def write(self, name: str, text: str) -> None:
        (self.home / name).write_text(dedent(text))

    def python(self, *words: str) -> str:
        """Run Python in the project, check that it succeeds, and return all of its output."""
        env = {
            **os.environ,
            "DJANGO_SETTINGS_MODULE": "settings",
            # The environments of other Django versions find Everbell only through this variable.
            "PYTHONPATH": python_path(self.home, os.environ["PYTHONPATH"]),
            "TMPDIR": str(self.temporary),
        }
        command = [sys.executable, *words]
        done = subprocess.run(command, cwd=self.home, env=env, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    def assert_tests_left_no_trace(self) -> None:
        """The real database still has only its one schedule, and no test database is left."""
        assert self.python("-c", PRINT_SCHEDULE_KEYS) == "real\n"
        assert not list(self.temporary.glob("everbell-test-*"))


# --- every test runner gets a database for tests --------------------------------------------------

FIVE_ISOLATION_TESTS = """
from django.test import TestCase, TransactionTestCase

from everbell.django import clear_test_database, schedules
from everbell.django.client import connect, list_jobs
from mails.schedules import digest


# Both classes below inherit these two tests.
class Cases:
    def setUp(self):
        clear_test_database()

    def subscribe(self, key):
        schedules(digest).remove("real")  # would damage the real database
        schedules(digest).set(key, "@every 2s", user="test")

    def test_one_sees_only_its_own_schedule(self):
        self.subscribe("1")
        assert [each.key for each in schedules(digest).list()] == ["1"]

    def test_two_sees_only_its_own_schedule(self):
        self.subscribe("2")
        assert [each.key for each in schedules(digest).list()] == ["2"]


class WithCommits(Cases, TransactionTestCase):
    def test_the_jobs_of_the_code_are_stored(self):
        with connect() as client:
            assert [job.name for job in list_jobs(client)] == ["digest", "subscribe"]


class InATransaction(Cases, TestCase):
    def subscribe(self, key):
        with self.captureOnCommitCallbacks(execute=True):
            super().subscribe(key)
"""
NO_REAL_SCHEDULE_DURING_IMPORT = """
from everbell.django import schedules
from mails.schedules import digest

assert schedules(digest).list() == [], "an import has reached the real database"
"""
SPAWN_WORKERS = """
import multiprocessing

multiprocessing.set_start_method("spawn", force=True)
"""


def test_each_parallel_worker_has_its_own_database(tmp_path):
    settings = SEPARATE_EVERBELL_FILE
    if django.VERSION < (6, 0):  # it can't clone SQLite under Python's default, `forkserver`
        settings += SPAWN_WORKERS
    project = Project(tmp_path, settings)
    project.write("mails/tests.py", FIVE_ISOLATION_TESTS)
    project.write("mails/test_import.py", NO_REAL_SCHEDULE_DURING_IMPORT)

    # If the two workers shared a database, each could see or clear the other's schedule.
    output = project.python("manage.py", "test", "--parallel", "2")

    assert "Ran 5 tests" in output
    project.assert_tests_left_no_trace()


def test_pytest_django_is_noticed_before_it_imports_the_tests(tmp_path):
    project = Project(tmp_path)
    project.write("mails/tests.py", FIVE_ISOLATION_TESTS)
    project.write("conftest.py", NO_REAL_SCHEDULE_DURING_IMPORT)
    without_other_plugins = ("-p", "no:schemathesis", "-p", "no:hypothesispytest")

    output = project.python("-m", "pytest", *without_other_plugins, "mails/tests.py")

    assert "5 passed" in output
    project.assert_tests_left_no_trace()


def test_a_projects_own_runner_is_noticed_on_postgresql(tmp_path, postgres_server):
    database = {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "127.0.0.1",
        "PORT": postgres_server.port,
        "NAME": postgres_server.new_database(),
        "USER": "postgres",
    }
    project = Project(tmp_path, f"DATABASES['default'] = {database}")
    project.write("mails/tests.py", FIVE_ISOLATION_TESTS)
    own_runner = """
        import sys
        import django
        from django.test.runner import DiscoverRunner

        django.setup()
        sys.exit(DiscoverRunner().run_tests(["mails.tests"]))
    """

    output = project.python("-c", dedent(own_runner))

    assert "Ran 5 tests" in output
    project.assert_tests_left_no_trace()


@pytest.mark.deep
def test_plain_pytest_is_noticed_even_in_a_thread_of_an_xdist_worker(tmp_path):
    thread_sees_no_real_schedule = """
        from concurrent.futures import ThreadPoolExecutor
        from everbell.django import schedules

        def test_a_thread_has_the_database_of_the_tests():
            with ThreadPoolExecutor() as pool:
                assert pool.submit(schedules("digest").list).result() == []
    """
    xdist_without_pytest_django = """
        import os, sys, pytest
        os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
        sys.exit(pytest.main(["-p", "xdist.plugin", "-n", "1", "test_thread.py"]))
    """
    project = Project(tmp_path)
    project.write("conftest.py", "import django\ndjango.setup()\n" + NO_REAL_SCHEDULE_DURING_IMPORT)
    project.write("test_thread.py", thread_sees_no_real_schedule)

    output = project.python("-c", dedent(xdist_without_pytest_django))

    assert "1 passed" in output
    project.assert_tests_left_no_trace()


# --- what a test can do ---------------------------------------------------------------------------


@pytest.mark.deep
def test_a_node_in_a_test_and_its_child_processes_leave_the_real_database_alone(tmp_path):
    test_with_a_node = """
        from django.test import TransactionTestCase

        from everbell.django import schedules
        from everbell.django.registry import project_jobs
        from mails.schedules import digest

        class WithANode(TransactionTestCase):
            def test_a_child_process_uses_the_same_database(self):
                app = project_jobs()
                app.start_background(delay_s=0, force=True)
                self.addCleanup(app.stop_background)
                assert app.wait_background(120)

                # This job runs in a child process, and sets the schedule "child".
                app.jobs["subscribe"].run_now_sync().result_sync(120)

                assert [each.key for each in schedules(digest).list()] == ["child"]
    """
    project = Project(tmp_path, SEPARATE_EVERBELL_FILE)
    project.write("mails/tests.py", test_with_a_node)

    output = project.python("manage.py", "test")

    assert "Ran 1 test" in output
    project.assert_tests_left_no_trace()


@pytest.mark.deep
def test_a_separate_setting_names_a_database_for_tests(tmp_path):
    test_with_a_named_database = """
        from django.test import TransactionTestCase

        from everbell.django import clear_test_database, schedules
        from everbell.domain.errors import ConflictError
        from mails.schedules import digest

        class Named(TransactionTestCase):
            def test_it_is_used_and_never_cleared(self):
                schedules(digest).set("test", "@daily")

                with self.assertRaisesMessage(ConflictError, "EVERBELL_TEST_DATABASE_URL names"):
                    clear_test_database()

                assert [each.key for each in schedules(digest).list()] == ["test"]
    """
    project = Project(tmp_path, 'EVERBELL_TEST_DATABASE_URL = "sqlite:///for-tests.db"')
    assert not (tmp_path / "for-tests.db").exists()
    project.write("mails/tests.py", test_with_a_named_database)

    output = project.python("manage.py", "test")

    assert "Ran 1 test" in output
    assert (tmp_path / "for-tests.db").exists()
    project.assert_tests_left_no_trace()


TEST_WITH_COMMANDS = """
import os
import socket
from pathlib import Path

from django.core.management import CommandError, call_command
from django.test import SimpleTestCase, override_settings

from everbell.cli.messages import EXIT_USAGE
from everbell.django.client import connect


class CommandLine(SimpleTestCase):
    databases = {"default"}

    def test_no_command_reaches_a_server(self):
        # A listening socket plays the real server, and the environment points to it.
        server = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        port = server.getsockname()[1]
        url = f"http://127.0.0.1:{port}"
        os.environ.update(EVERBELL_SERVER=url, EVERBELL_API_KEY="a", EVERBELL_API_SECRET="b")

        # A command changes the database of the tests instead.
        call_command("everbell", "job", "disable", "digest")
        with connect() as client:
            assert not client.jobs.get("digest").enabled

        # `init` writes no configuration.
        call_command("everbell", "init")
        assert not Path("everbell.toml").exists()

        # A command that names a server or another directory is refused.
        for words in (["job", "list", "--server", url], ["ping", f"{url}/ping/a"], ["init", "b"]):
            with self.assertRaises(CommandError) as refused:
                call_command("everbell", *words)
            assert refused.exception.returncode == EXIT_USAGE

        # With a database in memory, a command fails instead of trying the configured port.
        in_memory = {"EVERBELL_TEST_DATABASE_URL": "memory:", "EVERBELL": {"server.port": port}}
        with override_settings(**in_memory), self.assertRaises(CommandError):
            call_command("everbell", "job", "list")

        # No connection has arrived at the server.
        server.setblocking(False)
        self.assertRaises(BlockingIOError, server.accept)
"""


def test_the_command_line_of_a_test_reaches_no_server(tmp_path):
    project = Project(tmp_path)
    project.write("mails/tests.py", TEST_WITH_COMMANDS)

    output = project.python("manage.py", "test")

    assert "Ran 1 test" in output
    project.assert_tests_left_no_trace()


# --- programs that only look like tests -----------------------------------------------------------


def test_a_server_that_keeps_its_mails_in_memory_is_not_under_test(tmp_path):
    use_the_mail_backend_of_tests_and_try_to_clear = """
        import django
        django.setup()
        import django.test
        from django.core.mail.backends.locmem import EmailBackend
        from everbell.django import clear_test_database
        from everbell.domain.errors import ConflictError

        EmailBackend(**({"alias": "default"} if django.VERSION >= (6, 1) else {}))
        try:
            clear_test_database()
        except ConflictError:
            print("refused")
    """
    program = dedent(use_the_mail_backend_of_tests_and_try_to_clear) + PRINT_SCHEDULE_KEYS
    project = Project(tmp_path)

    assert project.python("-c", program) == "refused\nreal\n"


def test_an_import_of_pytest_is_not_a_test(tmp_path):
    imports = "import pytest, pytest_django.asserts, pytest_django.plugin\n"
    project = Project(tmp_path)

    assert project.python("-c", imports + PRINT_SCHEDULE_KEYS) == "real\n"
