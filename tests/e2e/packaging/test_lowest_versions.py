"""Everbell with the lowest versions of its dependencies and extras that pyproject.toml allows.

The tests of other libraries' private parts also run here, and in `make test-deep` on the newest
Python. With the newest libraries, they run like all other tests.
"""

from __future__ import annotations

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

PYTHON = Path(sys.prefix) / "lowest/bin/python"
NEWEST_PYTHON = Path(sys.prefix) / "newest/bin/python"
PYTHON_WITH_SLOW_EXIT = Path(sys.prefix) / "python-3.13.5/bin/python"
"""Its exit waits for multiprocessing's resource tracker. Those of 3.11 and the newest don't."""
GIVEN_UP_WORK = (
    "e2e/python/test_scripts_as_jobs.py::test_work_that_a_shutdown_gives_up_ends_unnoticed"
)
AT_EXIT = "test_a_job_can_use_threads_and_start_runs_while_its_program_exits"
# If a library changed one of its private parts, only these tests would notice.
OF_DEPENDENCIES = (
    # aiohttp's `_factory`, and its repetition of requests
    "contract/executors/test_http.py::test_headers_can_have_64_kib",
    "contract/executors/test_exchange.py",
    "contract/executors/test_private_tls.py",
    "contract/executors/test_resending.py",
    "contract/executors/test_silent_names.py",
    "integration/client/test_repetition.py::test_aiohttp_does_not_repeat_a_deletion",
    # uvicorn's protocol and server
    "unit/api/test_connections.py",
    "integration/api/test_uvicorn_hooks.py",
)
OF_HOSTS = (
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
IMPORT_ALL = """
import importlib, pkgutil, django, everbell
django.setup()
for module in pkgutil.walk_packages(everbell.__path__, "everbell."):
    if not module.name.endswith(("__main__", ".django.backend")) and ".testing" not in module.name:
        importlib.import_module(module.name)
"""
PAGE = """
import requests
from everbell.executors.notify import chat
def show(*_, data, **__):
    print(data)
    raise requests.ConnectionError
requests.Session.request = show
chat.main()
"""
PROBE_REDIS = """
import asyncio, sys
from everbell.config.schema import Redis, RedisTls
from everbell.queues.redis import open_redis
from everbell.telemetry.clock import SystemClock
async def main(*addresses):
    tls = RedisTls(ca="ca.pem", cert="node.pem", key="node.key")
    for addr in addresses:
        parts = open_redis(Redis(addr=addr, tls=tls), SystemClock(), "node")
        print(await parts.probe() and await parts.probe())
        await parts.close()
asyncio.run(main(*sys.argv[1:]))
"""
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


def python(directory, *words, stdin="", code=0, **more):
    done = subprocess.run(
        [PYTHON, *words], input=stdin, cwd=directory, env=environment(directory, **more),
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


@pytest.mark.parametrize("extras", [False, True])
def test_jobs_run_through_the_command_line_and_the_api(new_node, request, collector, extras):
    config = STEADY_NODE
    if extras:
        server, redis = map(request.getfixturevalue, ("postgres_server", "redis_server"))
        config += f'[database]\nurl = "{server.url(server.new_database())}"\n'
        config += f'[redis]\naddr = "{redis.addr}"\n'
        config += "[telemetry]\ntraces = true\nmetrics = true\n"
        config += f'traces_endpoint = "http://127.0.0.1:{collector.server_port}/v1/traces"\n'
        config += '[log]\nformat = "text"\n'
    node = new_node(config=config)
    home, url = node.directory, f"http://127.0.0.1:{node.port}"
    with (home / "node.log").open("ab") as log:
        command = [PYTHON, "-m", "everbell", "start"]
        node.process = subprocess.Popen(command, cwd=home, env=environment(home), stderr=log)
    until(node.ready, 30, "the node is ready")

    def everbell(*words, stdin=""):
        return python(home, "-m", "everbell", *words, stdin=stdin)

    everbell("secret", "set", "NAME", stdin="world")
    line = ("--env", "NAME=${secret.NAME}", "--", "sh", "-c", "echo hello ${#NAME}")
    everbell("job", "create", "hello", "--every", "1h", "--timeout", "1m", *line)
    assert "hello 5" in everbell("job", "run", "hello", "--wait")
    [run] = node.runs("&job=hello")
    assert "hello 5" in node.call("GET", f"/api/v1/runs/{run['id']}/output?follow=1")[1]
    action = {"kind": "http", "url": f"{url}/healthz", "method": "GET"}
    node.make("/api/v1/jobs", {"name": "call", "action": action, "schedule": "@every 1s"})
    until(lambda: node.runs("&job=call&state=succeeded"), 20, "the callback succeeds")
    closed = {"kind": "http", "url": f"http://127.0.0.1:{free_port()}/"}
    once = {"schedule": "@every 1s", "repeat": False, "retry": {"max": 0}}
    node.make("/api/v1/jobs", {"name": "closed", "action": closed, **once})
    [failed] = until(lambda: node.runs("&job=closed&state=failed"), 20, "the callback fails")
    assert "refused" in failed["error"]
    assert "hello" in everbell("job", "list")
    with urllib.request.urlopen(f"{url}/ui/") as page:
        assert b"<form" in page.read()
    if extras:
        assert "everbell_runs_total" in node.call("GET", "/metrics")[1]
    assert node.stop() == 0
    assert "Traceback" not in node.log()
    assert any(b"run hello" in body for body in collector.bodies) == extras
    everbell("verify")


def test_every_module_can_be_imported(tmp_path):
    settings = {"DJANGO_SETTINGS_MODULE": "support.shop.settings", "SHOP_DIR": str(tmp_path)}
    python(tmp_path, "-c", IMPORT_ALL, **settings)


def test_a_django_project_registers_its_jobs(tmp_path):
    (tmp_path / "settings.py").write_text(DJANGO)
    manage = ("-m", "django")
    python(tmp_path, *manage, "migrate", DJANGO_SETTINGS_MODULE="settings")
    listed = python(tmp_path, *manage, "everbell", "job", "list", DJANGO_SETTINGS_MODULE="settings")
    assert "check-project" in listed


def test_the_chat_library_resolves_an_incident(tmp_path):
    incident = {"key": "job-7", "level": "success", "text": "works again", "machine": "web1"}
    message = {"url": "pagerduty://abc123", "title": "", "text": "", "incidents": [incident]}
    sent = json.loads(python(tmp_path, "-c", PAGE, stdin=json.dumps(message)))
    assert sent["event_action"] == "resolve"
    assert sent["dedup_key"] == "job-7"


def test_the_redis_driver_checks_the_name_in_a_certificate():
    server = RedisServer(tls=True)
    try:
        other_name = f"127.0.0.1:{server.port}"
        answers = python(server.directory, "-c", PROBE_REDIS, server.addr, other_name)
    finally:
        server.close()
    assert answers.split() == ["True", "False"]


def test_passwords_are_hashed_and_checked(tmp_path):
    assert python(tmp_path, "-c", CHECK_PASSWORD).split() == ["True", "False"]


def test_sqlite_does_not_have_the_bug_that_loses_commits_in_wal_mode(tmp_path):
    number = python(tmp_path, "-c", "import apsw; print(apsw.SQLITE_VERSION_NUMBER)")
    assert int(number) >= 3_051_003


def test_a_wrong_option_is_reported_as_such(tmp_path):
    python(tmp_path, "-m", "everbell", "run", "list", "--state", "faild", code=2)


def test_the_shell_completes_a_command_of_a_group(tmp_path):
    asked = {"_EVERBELL_COMPLETE": "bash_complete", "COMP_WORDS": "everbell job cre"}
    assert "create" in python(tmp_path, "-m", "everbell", COMP_CWORD="2", **asked)


def run_tests(interpreter, names, directory):
    assert interpreter.exists(), f"{interpreter} is missing; `make test-deep` installs it"
    tests = [f"tests/{name}" for name in names]
    options = ["-q", "-p", "no:cacheprovider", f"--basetemp={directory / 'tests'}"]
    command = [interpreter, "-m", "pytest", *options, *tests]
    done = subprocess.run(
        command, cwd=ROOT, env=environment(directory), capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_private_parts_of_dependencies_have_their_effect(tmp_path):
    run_tests(PYTHON, OF_DEPENDENCIES, tmp_path)


@pytest.mark.deep
def test_the_private_parts_of_old_hosts_have_their_effect(tmp_path):
    run_tests(PYTHON, OF_HOSTS, tmp_path)


@pytest.mark.deep
def test_the_private_parts_have_their_effect_on_the_newest_python(tmp_path):
    run_tests(NEWEST_PYTHON, OF_DEPENDENCIES + OF_HOSTS, tmp_path)


@pytest.mark.deep
def test_given_up_work_ends_on_a_python_that_waits_for_its_resource_tracker(tmp_path):
    run_tests(PYTHON_WITH_SLOW_EXIT, [GIVEN_UP_WORK], tmp_path)


@pytest.mark.deep
def test_lazy_annotations_work_on_the_newest_python(tmp_path):
    run_tests(NEWEST_PYTHON, ["integration/python/test_annotations.py"], tmp_path)
