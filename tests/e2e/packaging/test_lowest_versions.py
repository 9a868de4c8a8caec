"""Everbell with the lowest versions of its dependencies and extras that pyproject.toml allows.

`lowest_python(...)` runs the interpreter of an environment that has those versions.

Everbell also relies on some private parts of other libraries, which any version may change. The
tests that would notice such a change normally run with the newest libraries. The last section runs
them again with the lowest versions, and in `make test-deep` on other versions of Python.
"""

import json
import os
import subprocess
import sys
import urllib.request
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import pytest

from support.manual.pages import ROOT
from support.offline.loopback_only import python_path
from support.processes.free_ports import free_port
from support.processes.nodes import STEADY_NODE, until
from support.requirements import require
from support.servers.redis_server import RedisServer

LOWEST_PYTHON = Path(sys.prefix) / "lowest/bin/python"
IMPORT_ALL = """
import importlib, pkgutil, django, everbell
django.setup()
for module in pkgutil.walk_packages(everbell.__path__, "everbell."):
    if not module.name.endswith(("__main__", ".django.backend")) and ".testing" not in module.name:
        importlib.import_module(module.name)
"""
PRINT_CHAT_REQUEST = """
import requests
from everbell.executors.notify import chat
def show(*_, data, **__):
    print(data)
    raise requests.ConnectionError
requests.Session.request = show
chat.main()
"""
"""Reads a message from stdin, and prints the request that the chat library would send for it."""
PROBE_REDIS = """
import asyncio, sys
from everbell.config.schema import Redis, RedisTls
from everbell.queues.redis import open_redis
from everbell.system import SystemClock
async def main(*addresses):
    tls = RedisTls(ca="ca.pem", cert="node.pem", key="node.key")
    for addr in addresses:
        parts = open_redis(Redis(addr=addr, tls=tls), SystemClock(), "node")
        print(await parts.probe() and await parts.probe())
        await parts.close()
asyncio.run(main(*sys.argv[1:]))
"""
"""Prints for each address whether Redis can be reached there by TLS."""
CHECK_PASSWORD = """
from everbell.domain.rights.passwords import hashed, matches
stored = hashed("right", bytes(16), b"pepper")
print(matches("right", stored, b"pepper"), matches("wrong", stored, b"pepper"))
"""
DJANGO = """
SECRET_KEY, USE_TZ = "for-tests-only", True
INSTALLED_APPS = ["everbell.django"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
SCHEDULED_JOBS = {"check-project": {"command": "check", "schedule": "0 3 * * *"}}
"""


def environment(directory, **more):
    require("lowest-versions")
    path = python_path(ROOT / "src", ROOT / "tests", directory)
    return {**os.environ, "PYTHONPATH": path, **more}


def lowest_python(directory, *words, stdin="", code=0, **more):
    """Run Python with `more` variables, check its exit code, and return what it has printed."""
    done = subprocess.run(
        [LOWEST_PYTHON, *words], input=stdin, cwd=directory, env=environment(directory, **more),
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout


class Collector(BaseHTTPRequestHandler):
    """Keeps the traces that it receives."""

    def do_POST(self):
        self.server.bodies.append(self.rfile.read(int(self.headers["content-length"])))
        self.send_response(200)
        self.end_headers()


@pytest.fixture
def collector():
    with HTTPServer(("127.0.0.1", 0), Collector) as server:
        server.bodies = []
        Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


@pytest.fixture
def config_with_extras(request, collector):
    """The settings of a node with PostgreSQL, Redis, traces and metrics."""
    server, redis = map(request.getfixturevalue, ("postgres_server", "redis_server"))
    return STEADY_NODE + (
        f'[database]\nurl = "{server.url(server.new_database())}"\n'
        f'[redis]\naddr = "{redis.addr}"\n'
        "[telemetry]\ntraces = true\nmetrics = true\n"
        f'traces_endpoint = "http://127.0.0.1:{collector.server_port}/v1/traces"\n'
        '[log]\nformat = "text"\n'
    )


def start_with_lowest_versions(node):
    home = node.directory
    with (home / "node.log").open("ab") as log:
        command = [LOWEST_PYTHON, "-m", "everbell", "start"]
        node.process = subprocess.Popen(command, cwd=home, env=environment(home), stderr=log)
    until(node.ready, 30, "the node is ready")


def everbell(node, *words, stdin=""):
    return lowest_python(node.directory, "-m", "everbell", *words, stdin=stdin)


def assert_a_command_runs_with_a_secret(node):
    """Run the job `hello`, which prints the length of the secret "world"."""
    everbell(node, "secret", "set", "NAME", stdin="world")
    line = ("--env", "NAME=${secret.NAME}", "--", "sh", "-c", "echo hello ${#NAME}")
    everbell(node, "job", "create", "hello", "--every", "1h", "--timeout", "1m", *line)

    assert "hello 5" in everbell(node, "job", "run", "hello", "--wait")
    [run] = node.runs("&job=hello")
    _, followed_output = node.call("GET", f"/api/v1/runs/{run['id']}/output?follow=1")
    assert "hello 5" in followed_output


def assert_a_callback_succeeds(node):
    action = {"kind": "http", "url": f"http://127.0.0.1:{node.port}/healthz", "method": "GET"}
    node.make("/api/v1/jobs", {"name": "call", "action": action, "schedule": "@every 1s"})

    until(lambda: node.runs("&job=call&state=succeeded"), 20, "the callback succeeds")


def assert_a_callback_to_a_closed_port_fails(node):
    action = {"kind": "http", "url": f"http://127.0.0.1:{free_port()}/"}
    once = {"schedule": "@every 1s", "repeat": False, "retry": {"max": 0}}
    node.make("/api/v1/jobs", {"name": "closed", "action": action, **once})

    [failed] = until(lambda: node.runs("&job=closed&state=failed"), 20, "the callback fails")
    assert "refused" in failed["error"]


def sign_in_page(node):
    with urllib.request.urlopen(f"http://127.0.0.1:{node.port}/ui/") as page:
        return page.read()


def test_jobs_run_on_a_node_without_extras(new_node, collector):
    node = new_node(config=STEADY_NODE)
    start_with_lowest_versions(node)

    # Commands, callbacks, the command line and the dashboard work.
    assert_a_command_runs_with_a_secret(node)
    assert_a_callback_succeeds(node)
    assert_a_callback_to_a_closed_port_fails(node)
    assert "hello" in everbell(node, "job", "list")
    assert b"<form" in sign_in_page(node)

    # The node stops cleanly, has sent no trace of the run, and leaves a consistent ledger.
    assert node.stop() == 0
    assert "Traceback" not in node.log()
    assert b"run hello" not in b"\n".join(collector.bodies)
    everbell(node, "verify")


@pytest.mark.deep
def test_jobs_run_with_postgresql_redis_and_telemetry(new_node, config_with_extras, collector):
    node = new_node(config=config_with_extras)
    start_with_lowest_versions(node)

    # Commands, callbacks, the command line, the dashboard and metrics work.
    assert_a_command_runs_with_a_secret(node)
    assert_a_callback_succeeds(node)
    assert_a_callback_to_a_closed_port_fails(node)
    assert "hello" in everbell(node, "job", "list")
    assert b"<form" in sign_in_page(node)
    _, metrics = node.call("GET", "/metrics")
    assert "everbell_runs_total" in metrics

    # The node stops cleanly, has sent a trace of the run, and leaves a consistent ledger.
    assert node.stop() == 0
    assert "Traceback" not in node.log()
    assert b"run hello" in b"\n".join(collector.bodies)
    everbell(node, "verify")


def test_every_module_can_be_imported(tmp_path):
    settings = {"DJANGO_SETTINGS_MODULE": "support.shop.settings", "SHOP_DIR": str(tmp_path)}

    lowest_python(tmp_path, "-c", IMPORT_ALL, code=0, **settings)


def test_a_django_project_registers_its_jobs(tmp_path):
    (tmp_path / "settings.py").write_text(DJANGO)
    settings = {"DJANGO_SETTINGS_MODULE": "settings"}

    lowest_python(tmp_path, "-m", "django", "migrate", **settings)

    listed = lowest_python(tmp_path, "-m", "django", "everbell", "job", "list", **settings)
    assert "check-project" in listed


def test_the_chat_library_resolves_an_incident(tmp_path):
    incident = {"key": "job-7", "level": "success", "text": "works again", "machine": "web1"}
    message = {"url": "pagerduty://abc123", "title": "", "text": "", "incidents": [incident]}

    printed = lowest_python(tmp_path, "-c", PRINT_CHAT_REQUEST, stdin=json.dumps(message))

    sent = json.loads(printed)
    assert sent["event_action"] == "resolve"
    assert sent["dedup_key"] == "job-7"


def test_the_redis_driver_checks_the_name_in_a_certificate():
    server = RedisServer(tls=True)
    try:
        other_name = f"127.0.0.1:{server.port}"
        printed = lowest_python(server.directory, "-c", PROBE_REDIS, server.addr, other_name)
    finally:
        server.close()

    by_certified_name, by_other_name = printed.split()
    assert by_certified_name == "True"
    assert by_other_name == "False"


def test_passwords_are_hashed_and_checked(tmp_path):
    right_matches, wrong_matches = lowest_python(tmp_path, "-c", CHECK_PASSWORD).split()

    assert right_matches == "True"
    assert wrong_matches == "False"


def test_sqlite_does_not_have_the_bug_that_loses_commits_in_wal_mode(tmp_path):
    version = lowest_python(tmp_path, "-c", "import apsw; print(apsw.SQLITE_VERSION_NUMBER)")

    assert int(version) >= 3_051_003  # 3.51.3 has the fix


def test_a_wrong_option_is_a_usage_error(tmp_path):
    lowest_python(tmp_path, "-m", "everbell", "run", "list", "--state", "faild", code=2)


def test_the_shell_completes_a_command_of_a_group(tmp_path):
    typed = {"_EVERBELL_COMPLETE": "bash_complete", "COMP_WORDS": "everbell job cre"}

    completions = lowest_python(tmp_path, "-m", "everbell", COMP_CWORD="2", **typed)

    assert "create" in completions


# --- other tests, run again with other versions ---------------------------------------------------

GIVEN_UP_WORK = (
    "e2e/python/test_scripts_as_jobs.py::test_work_that_a_shutdown_gives_up_ends_unnoticed"
)
AT_EXIT = "test_a_job_can_use_threads_and_start_runs_while_its_program_exits"
# Each comment names the private parts on which the tests below it depend.
TESTS_OF_DEPENDENCIES = (
    # aiohttp's `_factory`, and its repetition of requests
    "contract/executors/test_http.py::test_headers_can_have_64_kib",
    "contract/executors/test_exchange.py",
    "contract/executors/test_private_tls.py",
    "contract/executors/test_resending.py",
    "contract/executors/test_silent_names.py",
    "integration/client/test_repetition.py::test_aiohttp_does_not_repeat_a_deletion",
    # the session that `requests.post` creates
    "contract/executors/test_chat_trust.py",
    # uvicorn's protocol and server
    "unit/api/test_connections.py",
    "integration/api/test_uvicorn_hooks.py",
)
# Hosts are the programs in which Everbell is embedded: their libraries, and Python itself.
TESTS_OF_HOSTS = (
    # how Sentry and OpenTelemetry trace aiohttp
    "integration/python/test_instrumented.py",
    # the modules of gunicorn, Werkzeug and Flask; `load_wsgi`
    "integration/python/test_process_roles.py",
    # loguru's module; Python's `_initializing`
    "integration/python/test_optional_libraries.py",
    # asyncio's running loop and task
    "integration/python/test_gevent.py",
    # threading's `_register_atexit`
    f"e2e/python/test_python_programs.py::{AT_EXIT}",
    # what Python joins at exit
    GIVEN_UP_WORK,
    # how a pool breaks, which depends on Python's default start method
    "e2e/python/test_scripts_as_jobs.py::test_a_run_whose_pool_a_stop_signal_breaks_is_repeated",
)


def assert_tests_pass(interpreter, names, directory):
    """Run these tests in another interpreter. A failure shows its report, which names the test."""
    assert interpreter.exists(), f"{interpreter} is missing; `make test-deep` installs it"
    tests = [f"tests/{name}" for name in names]
    options = ["-q", "-p", "no:cacheprovider", f"--basetemp={directory / 'tests'}"]
    command = [interpreter, "-m", "pytest", *options, *tests]

    done = subprocess.run(
        command, cwd=ROOT, env=environment(directory), capture_output=True, text=True, check=False
    )

    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.deep
def test_the_private_parts_of_aiohttp_and_uvicorn_work_in_their_lowest_versions(tmp_path):
    assert_tests_pass(LOWEST_PYTHON, TESTS_OF_DEPENDENCIES, tmp_path)


@pytest.mark.requires("postgres", "pgbouncer")
@pytest.mark.parametrize(
    "part",
    [
        pytest.param("::TestClaims", id="claims"),
        pytest.param("", id="all", marks=pytest.mark.deep),
    ],
)
def test_the_lowest_asyncpg_obeys_the_contract_through_a_transaction_pooler(tmp_path, part):
    # The driver must send a statement without a name again, and begin transactions with `execute`.
    assert_tests_pass(LOWEST_PYTHON, [f"contract/stores/test_pooled_contract.py{part}"], tmp_path)


@pytest.mark.deep
def test_the_private_parts_of_hosts_work_in_their_lowest_versions(tmp_path):
    assert_tests_pass(LOWEST_PYTHON, TESTS_OF_HOSTS, tmp_path)
