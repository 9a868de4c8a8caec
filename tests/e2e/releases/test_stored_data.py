"""The second promise: stored data opens whole, and the previous release runs beside this one."""

import csv
import io
import json
import re
from functools import partial

import psutil
import pytest

from support.processes.nodes import NodeProcess, until
from support.versions.releases import PREVIOUS, RELEASES, ReleasedNode, ask, oldest_and_newest

pytestmark = [pytest.mark.e2e]

YEARLY = {"schedule": "0 3 1 1 *", "timezone": "Europe/Stockholm", "exclude": ["2031-12-24"]}
TRUE = {"kind": "command", "argv": ["true"]}
JOBS = [
    {"name": "greet", "action": {"kind": "command", "argv": ["echo", "grüß"]}, **YEARLY},
    {
        "name": "fail",
        "action": {"kind": "script", "text": "exit 3"},
        "retry": {"max": 1, "delay": 0},
    },
    {"name": "first", "action": TRUE, "then": [{"job": "greet"}], "limits": ["db"], "tags": ["a"]},
    {"name": "off", "action": TRUE, "check": TRUE, "enabled": False, "schedule": "@every 1h"},
    {
        "name": "call",
        "action": {"kind": "http", "url": "http://127.0.0.1:9/x", "headers": {"x-token": "t"}},
        "data": {"list": [1, 2.5, True]},
        "timeout": 5,
        **YEARLY,
    },
]
FIRST_JOBS = [
    {"name": "2024", "action": {"kind": "script", "text": "#!/usr/bin/env zsh\necho sh"}},
    {"name": "relative", "action": {"kind": "command", "argv": ["ls", "everbell.toml"]}},
    {"name": "literal", "action": {"kind": "command", "argv": ["echo", "${secret.name}"]}},
]
FIRST_OUTPUT = {"2024": "sh\n", "relative": "everbell.toml\n", "literal": "${secret.name}\n"}
"""Jobs that later releases would refuse or run in another way, and what they write."""
LATER_JOBS = [
    {
        "name": "secret",
        "action": {"kind": "command", "argv": ["test", "${secret.A}", "=", "long1"]},
    },
    {"name": "outside", "action": {"kind": "external", "grace": 60}, **YEARLY},
    {"name": "alert", "action": {"kind": "notify", "to": ["http://127.0.0.1:9/a"], "on": ["long"]}},
    {"name": "bound", "action": TRUE, "run_on": "role=db"},
]
TABLES = (
    "job list", "job get greet", "job next greet", "run list", "run show --job fail", "hold list",
    "limit list", "node list", "cluster status", "verify", "project list", "credential list",
)  # fmt: skip


@pytest.fixture
def nodes():
    """A list of nodes that are stopped at the end."""
    made = []
    yield made
    for node in made:
        node.close()


def get(node, path):
    status, answer = node.call("GET", path)
    assert status == 200, answer
    return answer["data"] if isinstance(answer, dict) else answer


def run(node, job):
    """Run a job; return its final state and its output."""
    key = node.make(f"/jobs/{job}/runs?project=default", {})["id"]
    until(lambda: get(node, f"/runs/{key}")["finished_at"] and ended(node), 20, f"{job} ends")
    return get(node, f"/runs/{key}")["state"], get(node, f"/runs/{key}/output") or ""


def ended(node):
    return all(one["state"] not in {"queued", "claimed", "running"} for one in node.runs())


def fill(node, is_first):
    node.make("/projects", {"name": "shop", "description": "second"})
    node.make("/credentials", {"name": "reader", "scopes": ["read"], "project": "shop"})
    assert node.call("PUT", "/limits/db?project=default", {"most": 2})[0] in {200, 201}
    if not is_first:
        assert node.call("PUT", "/secrets/A?project=default", {"value": "long1"})[0] in {200, 201}
    node.make("/jobs", JOBS + (FIRST_JOBS if is_first else LATER_JOBS))
    assert node.call("PATCH", "/jobs/greet", {"description": "edited"})[0] == 200
    assert [run(node, job)[0] for job in ("first", "fail")] == ["succeeded", "failed"]
    node.make("/jobs/call/hold", {"reason": "maintenance"})


def stored(node):
    """Return everything that the node has stored, by the path that shows it."""
    paths = ["/jobs", "/projects", "/credentials", "/holds", "/limits", "/audit"]
    for one in node.runs():
        paths += [f"/runs/{one['id']}", f"/runs/{one['id']}/output"]
    return {path: get(node, path) for path in paths}


def differences(old, new, at=""):
    """Yield where `new` lacks something of `old`, or has another value."""
    if isinstance(old, dict) and isinstance(new, dict):
        for key, value in old.items():
            yield from differences(value, new.get(key, "missing"), f"{at}/{key}")
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for index, pair in enumerate(zip(old, new, strict=True)):
            yield from differences(*pair, f"{at}/{index}")
    elif old != new:
        yield f"{at}: {old!r:.80} -> {new!r:.80}"


CONVERTED = re.compile(r"//jobs/\d+/(version|updated_at|\w+/cwd|action/argv/1: '\$)|/scopes: ")
"""What the upgrade from the first release changes so that jobs and keys keep doing the same."""


def assert_whole(before, node, is_first):
    for job in before["/jobs"]:
        if "ping_url" in job:
            job["ping_url"] = re.sub(r":\d+/", f":{node.port}/", job["ping_url"])
    found = differences(before, stored(node))
    assert [one for one in found if not (is_first and CONVERTED.search(one))] == []
    if is_first:
        assert {job: run(node, job)[1] for job in FIRST_OUTPUT} == FIRST_OUTPUT
    else:
        assert run(node, "secret")[0] == "succeeded"
    assert get(node, "/verify")["unexplained"] == 0


def headings(text):
    return next(csv.reader(io.StringIO(text)))


def metric_names(node):
    text = get(node, "/metrics")
    return {*re.findall(r"^# TYPE (\S+)", text, re.MULTILINE), *re.findall(r'service="\w+"', text)}


@pytest.mark.parametrize(
    ("release", "database"), [(it, name) for it in RELEASES for name in it.databases], ids=str
)
def test_a_database_of_a_killed_node_opens_whole(release, database, url, tmp_path, nodes):
    is_first = release == RELEASES[0]
    old = ReleasedNode(release, tmp_path / "server", url)
    new = old.sibling()
    nodes += [old, new]
    old.start()
    fill(old, is_first)
    before, metrics = stored(old), metric_names(old)
    old.kill_before_upgrade()
    new.start()
    assert_whole(before, new, is_first)
    assert metrics - metric_names(new) == set()


@pytest.mark.parametrize("release", oldest_and_newest(RELEASES), ids=str)
def test_backups_exports_and_csv_columns(release, tmp_path, nodes):
    is_first = release == RELEASES[0]
    old = ReleasedNode(release, tmp_path / "server")
    new, empty = old.sibling(), NodeProcess(tmp_path / "empty")
    nodes += [old, new, empty]
    old.start()
    fill(old, is_first)
    tables = [f"{line} -o csv" for line in TABLES]
    export, *old_tables, _ = old.commands("export", *tables, f"backup {tmp_path}/backup.db")
    before = stored(old)
    old.kill()

    for file in old.directory.glob("everbell.db*"):
        file.unlink()
    new.cli("restore", f"{tmp_path}/backup.db", "--yes")
    new.start()
    del before["/audit"]  # a restore adds an entry
    assert_whole(before, new, is_first)
    for line, theirs, ours in zip(
        TABLES, old_tables, ask(None, tables, new.directory), strict=True
    ):
        assert set(headings(theirs)) <= set(headings(ours)), line
        if release == RELEASES[-1]:
            assert headings(ours)[: len(headings(theirs))] == headings(theirs), line

    file = tmp_path / "jobs.toml"
    file.write_text("format_version = 0\n" * is_first + export)
    empty.cli("limit", "set", "db", "2")
    (tmp_path / "value").write_text("long1")
    empty.cli("secret", "set", "A", "-f", str(tmp_path / "value"))
    empty.cli("apply", "-f", str(file))
    applied = {job["name"]: job for job in json.loads(empty.cli("job", "list", "--json"))["data"]}
    for job in before["/jobs"]:
        given = {name: job[name] for name in (*DEFINED, "action") if name in job}
        found = differences(given, applied[job["name"]])
        assert [one for one in found if "${secret.!name}" not in one] == [], job["name"]
    again = empty.cli("export")
    assert again.startswith("format_version = 1\n")
    file.write_text(again)
    empty.cli("apply", "-f", str(file), "--plan")


DEFINED = (
    "description", "schedule", "timezone", "exclude", "enabled", "misfire", "retry", "timeout",
    "check", "then", "data", "limits", "tags", "run_on", "overlap",
)  # fmt: skip


@pytest.mark.parametrize("database", ["postgres"])
def test_a_node_of_the_previous_release_runs_beside_this_one(database, url, tmp_path, nodes):
    old = ReleasedNode(PREVIOUS, tmp_path / "cluster", url)
    new = old.sibling()
    nodes += [old, new]
    # The catch-up keeps a slot from being missed because the machine is busy.
    tick = {
        "schedule": "@every 1s",
        "action": TRUE,
        "overlap": "allow",
        "misfire": {"policy": "all"},
    }

    def runs_all(node_id):
        latest = [new.runs(f"&job={name}&state=succeeded")[:1] for name in names]
        return all([one["node"] for one in runs] == [node_id] for runs in latest)

    old.start()
    old.make("/jobs", {"name": "before", **tick})
    [old_id] = (node["id"] for node in get(old, "/nodes"))
    new.start()
    names = ["before"]
    for number, (creator, editor) in enumerate([(new, old), (old, new), (new, new)]):
        names.append(creator.make("/jobs", {"name": f"job-{number}", **tick})["name"])
        for name in (names[-1], "before"):
            assert editor.call("PATCH", f"/jobs/{name}", {"description": f"{number}"})[0] == 200
    known = {"kind": "command", "argv": ["echo", "${secret.!A}"], "umask": "027"}
    new.make("/jobs", {"name": "later", "action": TRUE, "leftovers": "stop"})
    new.make("/jobs", {"name": "judged", "action": TRUE, "expect": {"codes": [0, 24]}})
    alert = {"kind": "notify", "to": ["http://127.0.0.1:9/"], "tags": ["!noisy"]}
    new.make("/jobs", {"name": "choosy", "action": alert})
    (tmp_path / "sync.timer").write_text("[Timer]\nOnCalendar=2100-01-01\n")
    (tmp_path / "sync.service").write_text("[Service]\nExecStart=true\nSuccessExitStatus=24\n")
    new.cli("import", "systemd", str(tmp_path / "sync.timer"), "--as-node")
    assert "expect" in get(old, "/jobs/sync")
    new.cli("alert", "create", "ops", "--to", "http://127.0.0.1:9/", "--job", "sync")
    assert "short" in get(old, "/jobs/ops")["action"]["on"]
    new.make("/jobs", {"name": "known", "action": known, "schedule": "every day at 02:00"})

    # Each node alone runs every job.
    [new_id] = {node["id"] for node in get(new, "/nodes")} - {old_id}
    for drained, other in ((new_id, old_id), (old_id, new_id)):
        new.make(f"/nodes/{drained}/drain", {})
        until(partial(runs_all, other), 20, f"node {other} runs every job")
        new.make(f"/nodes/{drained}/resume", {})
    assert old.stop() == 0
    assert [job["name"] for job in get(new, "/jobs") if job["quarantined"]] == []
    assert new.runs("&state=missed,skipped,failed,lost") == []
    assert get(new, "/verify")["unexplained"] == 0


LEAVES_TWO = """
sleep 600 & echo $!
setsid -f sh -c 'echo $$ > daemon; exec sleep 600' > /dev/null 2>&1
until [ -s daemon ]; do sleep 0.05; done; cat daemon; rm daemon
"""


def survivors(node, job):
    """Run a job with LEAVES_TWO; return whether its helper and its daemon outlive the run."""
    state, output = run(node, job)
    assert state == "succeeded", output
    alive = [psutil.pid_exists(int(pid)) for pid in output.split()[:2]]
    for pid, is_alive in zip(output.split(), alive, strict=False):
        if is_alive:
            psutil.Process(int(pid)).kill()
    return alive


@pytest.mark.parametrize(
    ("release", "database"), [(RELEASES[1], "postgres"), (RELEASES[2], "sqlite")], ids=str
)
def test_jobs_keep_their_treatment_of_daemons(release, database, url, tmp_path, nodes):
    old = ReleasedNode(release, tmp_path / "server", url)
    new = old.sibling()
    nodes += [old, new]
    action = {"kind": "script", "text": LEAVES_TWO, "cwd": str(tmp_path)}
    file = {"owner": "ops", "jobs": [{"name": "before", "action": action}]}
    old.start()
    old.make("/apply", file)
    old.make("/jobs", {"name": "newest", "action": action})
    assert old.stop() == 0
    new.start()
    assert new.make("/apply", file)["unchanged"] == 1
    kept = [False, not release.format]
    assert survivors(new, "before") == kept
    assert survivors(new, "newest") == kept
    new.make("/jobs", {"name": "after", "action": action})
    assert survivors(new, "after") == [False, False]
    assert new.stop() == 0
    new.start()
    assert survivors(new, "newest") == kept
    assert new.call("PATCH", "/jobs/before", {"leftovers": "stop"})[0] == 200
    assert survivors(new, "before") == [False, False]
