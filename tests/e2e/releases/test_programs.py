"""The command line, clients, agent and Django project of each release work with this version.

The tests share one server of this version, which has `JOBS`. Its job `script` prints "hi".
`ask(release, lines, ...)` runs commands with a release's command line and returns their outputs.
It fails unless each command exits with 0.
"""

import json
import subprocess
import sys
import tomllib

import pytest

from support.effort import deep_except
from support.processes.agents import AgentProcess, as_admin
from support.processes.nodes import NodeProcess, until
from support.versions.releases import RELEASES, ask, checkout, environment, oldest_and_newest

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("programs of releases")]
each_release = pytest.mark.parametrize("release", oldest_and_newest(RELEASES), ids=str)

THIS_VERSION = None
RELEASE_1_0 = RELEASES[2]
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
    """Return the environment variables that point a client at a node."""
    return {
        "EVERBELL_SERVER": f"http://127.0.0.1:{node.port}",
        "EVERBELL_API_KEY": node.headers["x-api-key"],
        "EVERBELL_API_SECRET": node.headers["x-secret-key"],
    }


def output_of(command, release, directory, **env):
    """Run a program that imports Everbell from a release. It must exit with 0."""
    done = subprocess.run(
        command, cwd=directory, env=environment(release) | env, capture_output=True, text=True
    )
    assert not done.returncode, done.stderr
    return done.stdout


@each_release
def test_an_older_command_line_manages_runs_and_exports_jobs(release, server, tmp_path):
    commands = [*COMMANDS, "export"]

    outputs = ask(release, commands, tmp_path, **variables(server))

    # The script's output reaches the command line.
    printed = dict(zip(commands, outputs, strict=True))
    assert printed["run watch --job script --timeout 20"] == "hi\n"
    assert "hi\n" in printed["job run script --wait"]

    # The export has each job with its kind of action.
    actions = {job["name"]: job["action"] for job in tomllib.loads(printed["export"])["jobs"]}
    assert actions["command"] == TRUE
    assert actions["script"]["kind"] == "script"
    assert actions["call"]["kind"] == "http"
    assert actions["chain"]["kind"] == "command"


# Without the first release, because its export omits defaults that have changed since.
@pytest.mark.parametrize("release", oldest_and_newest(RELEASES)[1:], ids=str)
def test_an_older_command_line_finds_no_changes_in_its_own_export(release, server, tmp_path):
    [export] = ask(release, ["export"], tmp_path, **variables(server))
    (tmp_path / "jobs.toml").write_text(export)

    [plan] = ask(release, ["apply -f jobs.toml --plan"], tmp_path, **variables(server))

    assert "0 added, 0 changed" in plan


EVENTS_OF_1_0 = ["failure", "recovered", "parked", "missed", "late", "long"]
DEFAULT_EVENTS = [*EVENTS_OF_1_0, "short"]
"""The events of a new alert. The server hides "short" from command lines before 1.1."""
EVENT_CASES = [
    # The release, the events that it sees, and those that are hidden from it.
    *((release, EVENTS_OF_1_0, ["short"]) for release in RELEASES[1:3]),
    *((release, DEFAULT_EVENTS, []) for release in RELEASES[3:]),
]


@pytest.mark.parametrize(
    ("release", "visible", "hidden"),
    deep_except([EVENT_CASES[0], EVENT_CASES[-1]], among=EVENT_CASES),
    ids=str,
)
def test_an_older_command_line_keeps_the_alert_events_that_it_cannot_see(
    release, visible, hidden, server, tmp_path
):
    def old_cli(*lines):
        return ask(release, lines, tmp_path, **variables(server))

    def events_in(printed):
        return json.loads(printed)["data"]["action"]["on"]

    def stored_events():
        return server.call("GET", "/jobs/ops")[1]["data"]["action"]["on"]

    server.cli("alert", "create", "ops", "--to", "http://127.0.0.1:9/", "--job", "none")
    try:
        # The old command line receives only the events that it knows.
        assert stored_events() == DEFAULT_EVENTS
        export, shown = old_cli("export", "job get ops --json")
        assert events_in(shown) == visible

        # Applying its export changes nothing, and its edit replaces only the visible events.
        (tmp_path / "jobs.toml").write_text(export)
        applied, edited = old_cli("apply -f jobs.toml", "alert edit ops --on failure --json")
        assert "0 added, 0 changed" in applied
        assert events_in(edited) == ["failure"]
        assert stored_events() == ["failure", *hidden]

        # Applying the export again undoes the edit.
        old_cli("apply -f jobs.toml")
        assert stored_events() == DEFAULT_EVENTS
    finally:
        server.call("DELETE", "/jobs/ops")


@each_release
def test_an_older_python_client_lists_jobs_and_follows_a_run(release, server, tmp_path):
    python = [sys.executable, "-P", "-c", PYTHON_CLIENT]

    printed = output_of(python, release, tmp_path, **variables(server))

    assert printed == "hi\nsucceeded\n"


@each_release
@pytest.mark.requires("node")
def test_an_older_javascript_client_runs_its_own_example(release, server, tmp_path):
    # The example runs a job, and prints the run's output, state, trigger and reason ("try").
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

        # `true` doesn't print "done", so the run fails only if the agent has received `expect`.
        until(lambda: server.runs("&job=rules&state=failed"), 20, "the agent applies the rules")
    finally:
        agent.close()
        server.call("DELETE", "/jobs/rules")


def test_an_agent_gets_only_the_runs_that_it_understands(server, tmp_path):
    agent = AgentProcess(server, tmp_path / f"web-{RELEASE_1_0}")
    bound = {"run_on": f"host={agent.name}", "action": {**TRUE, "umask": "027"}}

    def state(name):
        return server.runs(f"&job={name}")[0]["state"]

    try:
        # An agent of 1.0 knows `umask`, but neither `leftovers` nor `expect`.
        agent.start(release=RELEASE_1_0)
        _, made = server.call("POST", "/jobs", {"name": "newer", **bound, "leftovers": "stop"})
        assert "doesn't know the field `leftovers`: upgrade it" in made["notes"][0]
        server.make("/jobs", {"name": "judged", **bound, "expect": {"text": ["done"]}})
        server.make("/jobs", {"name": "known", **bound})

        # Of three requested runs, the two with unknown fields wait.
        for name in ("newer", "judged", "known"):
            server.make(f"/jobs/{name}/runs", {})
        until(lambda: state("known") == "succeeded", 20, "the older agent runs what it knows")
        assert state("newer") == "queued"
        assert state("judged") == "queued"

        # An agent of this version takes them. `judged` fails, because it doesn't print "done".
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
def test_a_django_project_migrates_and_keeps_an_override(release, tmp_path):
    (tmp_path / "settings.py").write_text(DJANGO_SETTINGS)

    def manage(version, *words):
        command = [sys.executable, "-m", "django", *words]
        return output_of(command, version, tmp_path, DJANGO_SETTINGS_MODULE="settings")

    manage(release, "migrate")
    manage(release, "everbell", "job", "edit", "tidy", "--override", "0 4 1 1 *")

    manage(THIS_VERSION, "migrate")

    # The first command fails if a migration is missing.
    manage(THIS_VERSION, "makemigrations", "everbell", "--check", "--dry-run")
    [job] = json.loads(manage(THIS_VERSION, "everbell", "job", "list", "--json"))["data"]
    assert job["name"] == "tidy"
    assert job["override"] == "0 4 1 1 *"
