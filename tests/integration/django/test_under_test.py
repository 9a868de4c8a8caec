"""The tests of a Django project can use Everbell, and never reach its real database."""

import os
import subprocess
import sys
from pathlib import Path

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
MANAGE = """
import sys
from django.core.management import execute_from_command_line

if __name__ == "__main__":
    execute_from_command_line(sys.argv)
"""
OWN_RUNNER = """
import sys
import django
from django.test.runner import DiscoverRunner

django.setup()
sys.exit(DiscoverRunner().run_tests(["mails.tests"]))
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
TESTS = """
from django.test import TestCase, TransactionTestCase

from everbell.django import clear_test_database, schedules
from everbell.django.client import connect, list_jobs
from mails.schedules import digest


class Cases:
    def setUp(self):
        clear_test_database()

    def subscribe(self, key):
        schedules(digest).remove("real")
        schedules(digest).set(key, "@every 2s", user="test")

    def check(self, key):
        self.subscribe(key)
        assert [each.key for each in schedules(digest).list()] == [key]

    def test_one(self):
        self.check("1")

    def test_two(self):
        self.check("2")


class WithCommits(Cases, TransactionTestCase):
    def test_the_jobs_of_the_code_are_stored(self):
        with connect() as client:
            assert [job.name for job in list_jobs(client)] == ["digest", "subscribe"]


class InATransaction(Cases, TestCase):
    def subscribe(self, key):
        with self.captureOnCommitCallbacks(execute=True):
            super().subscribe(key)
"""
DURING_IMPORT = """
from everbell.django import schedules
from mails.schedules import digest

assert schedules(digest).list() == []
"""
WITH_A_NODE = """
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
        app.jobs["subscribe"].run_now_sync().result_sync(120)
        assert [each.key for each in schedules(digest).list()] == ["child"]
"""
NAMED = """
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
SET_UP = """
import django
django.setup()
from django.core.management import call_command
from everbell.django import schedules
call_command("migrate", verbosity=0)
schedules("digest").set("real", "@daily")
"""
LIST = """
import django
django.setup()
from everbell.django import schedules
print(*(each.key for each in schedules("digest").list()))
"""
AFTER_A_MAIL = """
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
OWN_FILE = 'EVERBELL = {"database.url": "sqlite:///jobs.db"}'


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
        self.write("mails/tests.py", TESTS)
        self.python("-c", SET_UP)

    def write(self, name: str, text: str) -> None:
        (self.home / name).write_text(text)

    def python(self, *words: str) -> str:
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

    def assert_untouched(self) -> None:
        assert self.python("-c", LIST) == "real\n"
        assert not list(self.temporary.glob("everbell-test-*"))


def test_each_parallel_worker_has_its_own_database(tmp_path):
    project = Project(tmp_path, OWN_FILE)
    project.write("mails/test_import.py", DURING_IMPORT)
    assert "Ran 5 tests" in project.python("manage.py", "test", "--parallel", "2")
    project.assert_untouched()


def test_pytest_django_is_noticed_before_it_imports_the_tests(tmp_path):
    project = Project(tmp_path)
    project.write("conftest.py", DURING_IMPORT)
    words = ("-p", "no:schemathesis", "-p", "no:hypothesispytest", "mails/tests.py")
    assert "5 passed" in project.python("-m", "pytest", *words)
    project.assert_untouched()


def test_a_projects_own_runner_is_noticed_on_postgresql(tmp_path, postgres_server):
    database = {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "127.0.0.1",
        "PORT": postgres_server.port,
        "NAME": postgres_server.new_database(),
        "USER": "postgres",
    }
    project = Project(tmp_path, f"DATABASES['default'] = {database}")
    assert "Ran 5 tests" in project.python("-c", OWN_RUNNER)
    project.assert_untouched()


def test_a_node_in_a_test_and_its_child_processes_leave_the_real_database_alone(tmp_path):
    project = Project(tmp_path, OWN_FILE)
    project.write("mails/tests.py", WITH_A_NODE)
    assert "Ran 1 test" in project.python("manage.py", "test")
    project.assert_untouched()


def test_a_separate_setting_names_a_database_for_tests(tmp_path):
    project = Project(tmp_path, 'EVERBELL_TEST_DATABASE_URL = "sqlite:///for-tests.db"')
    assert not (tmp_path / "for-tests.db").exists()
    project.write("mails/tests.py", NAMED)
    assert "Ran 1 test" in project.python("manage.py", "test")
    assert (tmp_path / "for-tests.db").exists()
    project.assert_untouched()


def test_a_server_that_keeps_its_mails_in_memory_is_not_under_test(tmp_path):
    project = Project(tmp_path)
    assert project.python("-c", AFTER_A_MAIL + LIST) == "refused\nreal\n"


IMPORTS_PYTEST = """
import pytest
import pytest_django.asserts
import pytest_django.plugin
"""


def test_an_import_of_pytest_is_not_a_test(tmp_path):
    project = Project(tmp_path)
    assert project.python("-c", IMPORTS_PYTEST + LIST) == "real\n"


WITHOUT_A_PLUGIN = """
import django
django.setup()
"""
IN_A_THREAD = """
from concurrent.futures import ThreadPoolExecutor
from everbell.django import schedules

def test_a_thread_has_the_database_of_the_tests():
    with ThreadPoolExecutor() as pool:
        assert pool.submit(schedules("digest").list).result() == []
"""
PYTEST_MAIN = """
import os, sys, pytest
os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
sys.exit(pytest.main(["-p", "xdist.plugin", "-n", "1", "test_thread.py"]))
"""


def test_any_running_pytest_counts_also_in_a_worker_of_xdist(tmp_path):
    project = Project(tmp_path)
    project.write("conftest.py", WITHOUT_A_PLUGIN + DURING_IMPORT)
    project.write("test_thread.py", IN_A_THREAD)
    assert "1 passed" in project.python("-c", PYTEST_MAIN)
    project.assert_untouched()


COMMAND_LINE = """
import os
import socket
from pathlib import Path

from django.core.management import CommandError, call_command
from django.test import SimpleTestCase, override_settings

from everbell.django.client import connect


class CommandLine(SimpleTestCase):
    databases = {"default"}

    def test_no_command_reaches_a_server(self):
        server = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        port = server.getsockname()[1]
        url = f"http://127.0.0.1:{port}"
        os.environ.update(EVERBELL_SERVER=url, EVERBELL_API_KEY="a", EVERBELL_API_SECRET="b")
        call_command("everbell", "job", "disable", "digest")
        with connect() as client:
            assert not client.jobs.get("digest").enabled
        call_command("everbell", "init")
        assert not Path("everbell.toml").exists()
        for words in (["job", "list", "--server", url], ["ping", f"{url}/ping/a"], ["init", "b"]):
            with self.assertRaises(CommandError) as refused:
                call_command("everbell", *words)
            assert refused.exception.returncode == 2
        in_memory = {"EVERBELL_TEST_DATABASE_URL": "memory:", "EVERBELL": {"server.port": port}}
        with override_settings(**in_memory), self.assertRaises(CommandError):
            call_command("everbell", "job", "list")
        server.setblocking(False)
        self.assertRaises(BlockingIOError, server.accept)
"""


def test_the_command_line_of_a_test_reaches_no_server(tmp_path):
    project = Project(tmp_path)
    project.write("mails/tests.py", COMMAND_LINE)
    assert "Ran 1 test" in project.python("manage.py", "test")
    project.assert_untouched()
