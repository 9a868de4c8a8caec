"""A shared limit of 1 keeps the order of slots after an outage, a release and a retry."""

import contextlib
import json
import math
import time
from datetime import UTC, datetime

import pytest

from support.processes.nodes import STEADY_NODE, NodeProcess, until
from support.servers.rqlite_cluster import RqliteCluster

pytestmark = [pytest.mark.e2e]

NAMES = ("stop", "dump", "copy", "start")
CAUSES = ("outage", "release", "retry")
"""Each is a project. Its slots pass while no node runs."""
LEAD_S = 8
"""Even on a busy machine, one command stores the jobs before their first slot."""


@pytest.fixture(params=["sqlite", "postgres", "rqlite"])
def database(request):
    return request.param


@pytest.fixture
def node(request, database, tmp_path):
    url = "sqlite:///everbell.db"
    if database == "postgres":
        server = request.getfixturevalue("postgres_server")
        url = server.url(server.migrated_database())
    elif database == "rqlite":
        cluster = RqliteCluster()
        request.addfinalizer(cluster.close)
        url = cluster.url
    config = f'{STEADY_NODE}[database]\nurl = "{url}"\n'
    with contextlib.closing(NodeProcess(tmp_path / "node", config)) as created:
        yield created


def job_body(project, name, slot_s, folder):
    # It fails while the file `broken` exists. The pause lets a run that overlaps show.
    log = f"{folder}/{project}.log"
    line = f"test ! -e {folder}/{project}.broken && echo {name} >> {log}"
    line += f" && sleep 0.2 && echo {name} >> {log}"
    slot = datetime.fromtimestamp(slot_s, UTC)
    return {
        "name": name,
        "project": project,
        "schedule": f"{slot.second} {slot.minute} {slot.hour} * * *",
        "timezone": "UTC",
        "limits": ["night"],
        "action": {"kind": "command", "argv": ["sh", "-c", line]},
    }


@pytest.mark.deep_after_first_case
def test_late_runs_keep_the_order_of_their_slots(node, tmp_path):
    for project in CAUSES:
        node.cli("project", "create", project)
    node.cli("hold", "project", "release")
    (tmp_path / "retry.broken").touch()
    first_s = math.ceil(time.time()) + LEAD_S
    # Created backwards, so that their ids don't give the order.
    bodies = [
        job_body(project, name, first_s + number, tmp_path)
        for project in CAUSES
        for number, name in reversed(list(enumerate(NAMES)))
    ]
    (node.directory / "jobs.json").write_text(json.dumps(bodies))
    node.cli("job", "import", "jobs.json")
    until(lambda: time.time() > first_s + len(NAMES), 30, "the slots have passed")

    node.start()
    node.cli("hold", "release", "--missed", "once")
    until(lambda: len(node.runs("&state=failed")) == len(NAMES), 30, "a project has failed")
    (tmp_path / "retry.broken").unlink()
    node.cli("failed", "retry", "--include", "scheduled", "--project", "retry", "--yes")
    until(lambda: len(node.runs("&state=succeeded")) == len(bodies), 30, "all have run")

    for project in CAUSES:
        in_turn = [name for name in NAMES for _ in ("start", "end")]
        assert (tmp_path / f"{project}.log").read_text().split() == in_turn, project
