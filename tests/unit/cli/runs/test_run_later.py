"""Runs for a later time on the command line, in the API and in the dashboard."""

import json
from pathlib import Path

import pytest

from support.asgi import AsgiClient
from support.interfaces import Interfaces


@pytest.fixture
def interfaces(cli):
    Path("everbell.toml").write_text("[api]\nmax_future_runs = 3\n")
    assert cli("job", "create", "remind", "--tz", "Asia/Tokyo", "--", "true") == 0
    with Interfaces(cli, ()) as it:
        yield it


def data(cli, *words):
    assert cli(*words, "--json") == 0, cli.err
    return json.loads(cli.out)["data"]


def later(cli, at, *more):
    return data(cli, "job", "run", "remind", "--at", at, *more)["id"]


def test_future_runs_are_counted_and_are_never_the_latest_run(interfaces):
    cli = interfaces.cli
    assert cli("job", "run", "remind", "--at", "tomorrow 09:00") == 0
    assert cli.out.endswith("09:00:00 JST\n")
    first, last, dropped = cli.out.split()[1], later(cli, "9d"), later(cli, "5d")
    assert cli("run", "cancel", dropped) == 0
    assert cli("run", "retry", dropped) != 0
    assert "nothing to repeat" in cli.err
    assert data(cli, "job", "get", "remind")["last_run"] is None
    assert cli("run", "logs", "--job", "remind") != 0
    assert "has no runs yet" in cli.err
    now = data(cli, "job", "run", "remind")["id"]
    assert [it["id"] for it in data(cli, "run", "list")] == [now]
    assert [it["id"] for it in data(cli, "run", "list", "--future")] == [first, last]
    assert cli("run", "list") == 0
    assert "2 future runs" in cli.err
    status = data(cli, "status")
    assert ([it["id"] for it in status["waiting"]], status["future_runs"]) == ([now], 2)
    assert len(interfaces.api("GET", "/runs").data) == 4
    assert data(cli, "run", "list", "--future", "--grep", "x") == []
    page = interfaces.api("GET", "/runs?future=true&limit=1").json()["page"]
    assert (page["total"], page["next"]) == (2, first)
    assert [it["id"] for it in interfaces.api("GET", f"/runs?future=1&cursor={first}").data] == [
        last
    ]
    assert first not in interfaces.open("runs").html
    assert first in interfaces.open("runs?show=future").html
    assert "cancels 2 future runs" in interfaces.open("jobs/remind/delete").html
    assert cli("job", "delete", "remind", "--yes") == 0
    assert "cancels 2 future runs" in cli.err


def test_a_repeated_request_gets_the_same_run_even_at_the_limit(interfaces):
    def ask(key):
        client, headers = AsgiClient(interfaces.app, local=True), {"idempotency-key": key}
        return interfaces.run(client.request("POST", "/jobs/1/runs", {"at": "2h"}, headers=headers))

    ids = [ask(key).data["id"] for key in "abca"]
    assert ids[0] == ids[3]
    refused = ask("d")
    assert refused.status == ask("d").status == 413
    assert "api.max_future_runs" in str(refused.json())


@pytest.mark.parametrize("at", ["soon", "", "11000d", "9999-12-31T23:59Z", "99999999999999d", 5])
def test_a_time_that_cannot_be_used_is_refused(interfaces, at):
    refused = interfaces.api("POST", "/jobs/1/runs", {"at": at})
    assert refused.status == 422
    assert "'/at'" in str(refused.json())
    assert interfaces.api("GET", "/runs").data == []


def test_other_bad_input(interfaces):
    cli = interfaces.cli
    assert cli("job", "run", "remind", "--at", "2h", "--wait") == 2
    assert cli("job", "create", "elsewhere", "--external", "--every", "1h") == 0
    assert interfaces.api("POST", "/jobs/2/runs", {"at": "2h"}).status == 422
    assert interfaces.api("GET", "/runs").data == []
    assert cli("job", "run", "remind", "--at", "1900-01-01") == 0
    assert "that time has passed" in cli.err
    assert len(data(cli, "status")["waiting"]) == 1
    interfaces.open("jobs/remind/run-later")
    assert "missing" in interfaces.press("Run later").html


def test_a_backup_keeps_it_with_its_data(cli):
    assert cli("job", "create", "remind", "--", "true") == 0
    run = later(cli, "400d", "--data", '{"user": 7}')
    assert cli("backup", "copy.db") == 0
    assert cli("job", "delete", "remind", "--yes") == 0
    assert cli("restore", "copy.db", "--yes") == 0
    found = data(cli, "run", "get", run)
    assert (found["state"], found["input"]["data"]) == ("queued", {"user": 7})
    assert cli("verify") == 0


def test_a_change_to_each_machine_warns_of_future_runs(interfaces):
    later(interfaces.cli, "9d")
    assert interfaces.cli("job", "edit", "remind", "--run-on", "each") == 0
    assert "its future runs won't start" in " ".join(interfaces.cli.err.split())


def test_why_names_a_future_run_and_does_not_call_it_waiting(interfaces):
    cli, run = interfaces.cli, later(interfaces.cli, "tomorrow 9am")
    assert data(cli, "why", "remind")["after"]["run"]["id"] == run
    assert cli("why", "remind", "--at", "tomorrow 09:00") == 0
    assert "is scheduled for" in cli.out
    assert run in cli.out
