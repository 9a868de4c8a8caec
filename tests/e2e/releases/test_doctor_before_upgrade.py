"""`doctor` names the jobs that will behave differently, while a node of 1.13 still runs them."""

import json
import os
from contextlib import closing

import pytest

from support.callers.cli import everbell
from support.versions.releases import PREVIOUS, ReleasedNode

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(300)]

YEARLY = "0 3 1 1 *"
PERIOD_URL = "https://example.com/export?from=${run.previous_slot}&to=${run.slot}"
ACTIONS = {
    "plain": {"kind": "command", "argv": ["true"]},
    "periods": {"kind": "http", "url": PERIOD_URL, "template": True},
    "watchdog": {"kind": "command", "argv": ["sh", "-c", "sleep 600 & work"]},
    "callback": {"kind": "http", "url": "https://example.com/sync"},
    "rotate": {"kind": "command", "argv": ["sh", "/srv/rotate.sh"], "user": "nobody"},
    "agent": {"kind": "command", "argv": ["sh", "-c", "eval $(ssh-agent); sync"]},
    "python": {"kind": "command", "argv": ["python3", "/srv/sync.py"]},
    "dump": {"kind": "command", "argv": ["sh", "-c", "pg_dump shop | gzip > /srv/shop.gz"]},
}
EFFECTS = {
    "periods": "catch up every missed run",
    "watchdog": "keep idle background programs",
    "callback": "status 429",
    "rotate": "empty working directory",
    "agent": "keep idle background programs",
    "python": "without its output buffer",
    "dump": "pipe",
}


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.requires("postgres"))])
def old_node(request, tmp_path):
    url = ""
    if request.param == "postgres":
        server = request.getfixturevalue("postgres_server")
        url = server.url(server.new_database())
    with closing(ReleasedNode(PREVIOUS, tmp_path / "node", url)) as node:
        node.start()
        for name, action in ACTIONS.items():
            node.make("/jobs", {"name": name, "schedule": YEARLY, "action": action})
        yield node


def findings_of(node):
    return json.loads(everbell(node.directory, os.environ, "doctor", "--json").stdout)["data"]


def test_doctor_lists_the_changed_jobs_and_leaves_the_database_as_it_is(old_node):
    texts = [finding["found"] for finding in findings_of(old_node)]

    for name, effect in EFFECTS.items():
        assert any(f"`{name}`" in text and effect in text for text in texts), (name, texts)
    assert not any("`plain`" in text for text in texts)
    [schema] = (it["found"] for it in findings_of(old_node) if it["what"] == "schema")
    assert "the next node that starts upgrades it" in schema
