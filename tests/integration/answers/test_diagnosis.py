"""`status`, `doctor`, `why` and the overview give one diagnosis of a server's problem."""

import asyncio
import json
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from everbell.usecases.health import overview
from everbell.usecases.ledger import ledger
from support.answers.installation import MACHINES, AllInterfaces
from support.answers.story import JobPast
from support.answers.week import NOW


@pytest.fixture
def installation(tmp_path, monkeypatch):
    """One node, `main`."""
    monkeypatch.delitem(MACHINES, "web1")
    monkeypatch.delitem(MACHINES, "web2")
    with AllInterfaces(tmp_path) as opened:
        opened.server.services.recent._entries.clear()  # signing in has opened the overview
        yield opened


def findings_of(installation):
    """Return the findings of the command `doctor`."""
    return json.loads(installation.try_on_terminal("doctor", "--json").stdout)["data"]


def test_all_agree_that_the_only_node_is_drained(installation):
    JobPast(installation, "backup").create()
    installation.set_clock(NOW)
    installation.command("node", "drain", "main", "--yes")
    installation.add_machine("main", last_heard=NOW, state="draining")

    assert "No node takes runs" in installation.command("status")
    assert "No node takes runs</h1>" in installation.server.open("").html
    for findings in (findings_of(installation), installation.server.api("GET", "/doctor").data):
        about_nodes = [(it["level"], it["found"]) for it in findings if it["what"] == "nodes"]
        assert about_nodes == [("warn", "No node takes runs")]
    why = " ".join(installation.command("why", "backup").split())
    assert "every node is drained" in why
    assert "start a node" not in why


def test_why_advises_cancelling_a_hanging_run_as_status_does(installation):
    job = JobPast(installation, "export")
    job.create(schedule="50,55,59 11 * * 2", overlap="skip")
    job.runs("Tue 11:50", "succeeded")
    hanging = job.start("Tue 11:55")
    job.passes("Tue 11:59", "skipped", "overlap")
    installation.set_clock(NOW)

    for text in (installation.command("status"), installation.command("why", "export")):
        assert f"everbell run cancel {hanging.id}" in text
        assert "--overlap queue" not in text


def test_doctor_names_a_full_disk_once(installation, monkeypatch):
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=1, total=10**12))

    for findings in (findings_of(installation), installation.server.api("GET", "/doctor").data):
        assert len([it for it in findings if "disk" in it["found"] and it["level"] != "ok"]) == 1


def test_doctor_names_an_offline_agent_once(installation):
    installation.add_machine("laptop", last_heard="Tue 11:00", roles=("agent", "worker"))
    JobPast(installation, "backup").create(run_on="host=laptop", schedule="0 2 * * 5")
    installation.set_clock(NOW)

    about_agents = [it for it in findings_of(installation) if it["what"] in {"agents", "nodes"}]

    assert [it["found"] for it in about_agents] == ["1 up: main (up)", "laptop is offline"]


def test_the_overview_shows_no_zero_while_it_counts(installation, monkeypatch):
    for number in range(16):  # more than get their own row
        JobPast(installation, f"job{number}").create()
    installation.set_clock(NOW)
    installation.command("hold", "all", "--yes")
    passed = overview.passed

    async def never(*_):
        await asyncio.Event().wait()

    def slow_passed(*arguments, counts=True):
        return never() if counts else passed(*arguments, counts=False)

    monkeypatch.setattr(ledger, "count", never)
    monkeypatch.setattr(overview, "passed", slow_passed)

    # The installation patches this too, and `monkeypatch` would bring its value back afterwards.
    with patch("everbell.usecases.recent.WAIT_S", 0.01):
        html = installation.server.open("").html

    assert "0 planned runs" not in html
    assert "No failures" not in html
    assert "Everything is on hold" in html


def test_the_totals_count_a_slot_once_although_the_check_is_older(installation):
    job = JobPast(installation, "backup")
    job.create(schedule="0 2 * * 2")
    installation.set_clock(NOW)
    recent = installation.server.services.recent
    assert installation.server.api("GET", "/totals").data["planned"] == 1

    # On a large server, the slow check is still kept when the rows are counted again.
    job.runs("Tue 02:00", "succeeded")
    installation.set_clock(NOW)
    for key, entry in recent._entries.items():
        entry.has_changed_since_start = False
        entry.fresh_until_s = float("inf" if key[0] == "check" else "-inf")

    assert installation.server.api("GET", "/totals").data["marks"] == {"ran": 1}
