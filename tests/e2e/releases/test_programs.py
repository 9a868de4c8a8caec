"""The first promise: the command line, clients and agent of each release work with this server."""

import json
import subprocess
import sys
import tomllib

import pytest

from everbell.domain.cluster.formats import FORMAT, fields_of
from everbell.domain.job import NotifyAction
from support.processes.agents import AgentProcess, as_admin
from support.processes.nodes import NodeProcess, until
from support.versions.releases import RELEASES, ask, checkout, environment, oldest_and_newest

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("programs of releases")]
each_release = pytest.mark.parametrize("release", oldest_and_newest(RELEASES), ids=str)

TRUE = {"kind": "command", "argv": ["true"]}
JOBS = [
    {"name": "command", "action": TRUE, "check": TRUE, "schedule": "0 3 1 1 *"},
    {"name": "script", "action": {"kind": "script", "text": "echo hi", "interpreter": "sh"}},
    {"name": "call", "action": {"kind": "http", "url": "http://127.0.0.1:9/"}, "retry": {"max": 2}},
    {"name": "chain", "action": TRUE, "then": [{"job": "script"}]},
]
COMMANDS = (
    "job list", "job get command", "job next command", "job run script --wait", "run list",
    "job create made --every 1h -- echo made", "job edit made --timeout 5m",
    "job disable made", "job delete made --yes", "status", "why command", "verify", "node list",
    "hold list", "project list", "run watch --job script --timeout 20",
)  # fmt: skip
PYTHON_CLIENT = """
from everbell.client import Client
with Client(retries=8) as client:
    assert {"command", "call"} <= {job.name for job in client.jobs.list()}
    *output, end = client.runs.follow(client.jobs.run("script"))
    print(*(it.text for it in output), end.run.state, sep="")
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    node = as_admin(NodeProcess(tmp_path_factory.mktemp("server")))
    try:
        node.start()
        node.make("/jobs", JOBS)
        node.cli("job", "run", "script", "--at", "in 30d")
        yield node
    finally:
        node.close()


def variables(node):
    return {
        "EVERBELL_SERVER": f"http://127.0.0.1:{node.port}",
        "EVERBELL_API_KEY": node.headers["x-api-key"],
        "EVERBELL_API_SECRET": node.headers["x-secret-key"],
    }


def output_of(command, release, directory, **env):
    done = subprocess.run(
        command, cwd=directory, env=environment(release) | env, capture_output=True, text=True
    )
    assert not done.returncode, done.stderr
    return done.stdout


@each_release
def test_the_command_line(release, server, tmp_path):
    *printed, export = ask(release, [*COMMANDS, "export"], tmp_path, **variables(server))
    assert printed[COMMANDS.index("run watch --job script --timeout 20")] == "hi\n"
    assert "hi\n" in printed[COMMANDS.index("job run script --wait")]
    exported = {job["name"]: job["action"] for job in tomllib.loads(export)["jobs"]}
    assert {job["name"]: job["action"]["kind"] for job in JOBS}.items() <= {
        name: action["kind"] for name, action in exported.items()
    }.items()
    assert exported["command"] == TRUE
    if release != RELEASES[0]:  # its export omits defaults that have changed since
        (tmp_path / "jobs.toml").write_text(export)
        [plan] = ask(release, ["apply -f jobs.toml --plan"], tmp_path, **variables(server))
        assert "0 added, 0 changed" in plan


@pytest.mark.parametrize("release", oldest_and_newest(RELEASES[1:]), ids=str)
def test_a_command_line_keeps_the_choices_that_it_does_not_receive(release, server, tmp_path):
    def old(*lines):
        return ask(release, lines, tmp_path, **variables(server))

    def events():
        return server.call("GET", "/jobs/ops")[1]["data"]["action"]["on"]

    server.cli("alert", "create", "ops", "--to", "http://127.0.0.1:9/", "--job", "none")
    try:
        usual = events()
        [choices] = (it.choices for it in fields_of(NotifyAction) if it.name == "on")
        hidden = [it for it in usual if choices.get(it, FORMAT) > release.format]
        export, shown = old("export", "job get ops --json")
        assert json.loads(shown)["data"]["action"]["on"] == [it for it in usual if it not in hidden]
        (tmp_path / "jobs.toml").write_text(export)
        applied, edited = old("apply -f jobs.toml", "alert edit ops --on failure --json")
        assert "0 added, 0 changed" in applied
        assert json.loads(edited)["data"]["action"]["on"] == ["failure"]
        assert events() == ["failure", *hidden]
        old("apply -f jobs.toml")
        assert events() == usual
    finally:
        server.call("DELETE", "/jobs/ops")


@each_release
@pytest.mark.requires("node")
def test_the_clients(release, server, tmp_path):
    python = [sys.executable, "-P", "-c", PYTHON_CLIENT]
    assert output_of(python, release, tmp_path, **variables(server)) == "hi\nsucceeded\n"
    example = checkout(release) / "clients/javascript/examples/first.mjs"
    printed = output_of(["node", example], release, tmp_path, **variables(server))
    assert printed == "page 1\npage 2\npage 3\nsucceeded\nmanual try\n"


def test_an_agent_of_the_newest_release_gets_all_that_it_understands(server, tmp_path):
    agent = AgentProcess(server, tmp_path / "web")
    job = {"run_on": f"host={agent.name}", "leftovers": "stop", "expect": {"text": ["done"]}}
    try:
        agent.start(release=RELEASES[-1])
        server.make("/jobs", {"name": "rules", "action": TRUE, **job})
        server.make("/jobs/rules/runs", {})
        until(lambda: server.runs("&job=rules&state=failed"), 20, "the agent applies the rules")
    finally:
        agent.close()
        server.call("DELETE", "/jobs/rules")


def test_an_agent_gets_only_the_runs_that_it_understands(server, tmp_path):
    release = RELEASES[2]
    agent = AgentProcess(server, tmp_path / f"web-{release}")
    bound = {"run_on": f"host={agent.name}", "action": {**TRUE, "umask": "027"}}

    def state(name):
        return server.runs(f"&job={name}")[0]["state"]

    try:
        agent.start(release=release)
        _, made = server.call("POST", "/jobs", {"name": "newer", **bound, "leftovers": "stop"})
        assert "doesn't know the field `leftovers`: upgrade it" in made["notes"][0]
        server.make("/jobs", {"name": "judged", **bound, "expect": {"text": ["done"]}})
        server.make("/jobs", {"name": "known", **bound})
        for name in ("newer", "judged", "known"):
            server.make(f"/jobs/{name}/runs", {})
        until(lambda: state("known") == "succeeded", 20, "the older agent runs what it knows")
        assert state("newer") == "queued"
        assert state("judged") == "queued"
        agent.close()
        agent.start()
        until(lambda: state("newer") == "succeeded", 20, "the upgraded agent runs the rest")
        until(lambda: state("judged") == "failed", 20, "the upgraded agent applies the rules")
    finally:
        agent.close()
        for name in ("newer", "judged", "known"):
            server.call("DELETE", f"/jobs/{name}")


DJANGO_SETTINGS = """
SECRET_KEY, USE_TZ = "for-tests-only", True
INSTALLED_APPS = ["everbell.django", "django.contrib.auth", "django.contrib.contenttypes"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
SCHEDULED_JOBS = {"tidy": {"command": "check", "schedule": "0 3 1 1 *"}}
"""


@pytest.mark.parametrize("release", oldest_and_newest(RELEASES[1:]), ids=str)
def test_a_django_project_migrates(release, tmp_path):
    (tmp_path / "settings.py").write_text(DJANGO_SETTINGS)

    def manage(version, *words):
        command = [sys.executable, "-m", "django", *words]
        return output_of(command, version, tmp_path, DJANGO_SETTINGS_MODULE="settings")

    manage(release, "migrate")
    manage(release, "everbell", "job", "edit", "tidy", "--override", "0 4 1 1 *")
    manage(None, "migrate")
    manage(None, "makemigrations", "everbell", "--check", "--dry-run")
    [job] = json.loads(manage(None, "everbell", "job", "list", "--json"))["data"]
    assert job["name"] == "tidy"
    assert job["override"] == "0 4 1 1 *"
