"""Deferred runs, as from `job run NAME --at TIME`: on the command line, in the API and on pages."""

import json
from pathlib import Path
from typing import NamedTuple

import pytest

from everbell.cli.messages import EXIT_OK, EXIT_USAGE
from support.callers.asgi import AsgiClient
from support.callers.interfaces import Interfaces


class Reminders(NamedTuple):
    """The ids of the job's deferred runs."""

    tomorrow: str
    in_nine_days: str
    cancelled: str


@pytest.fixture
def interfaces(cli):
    """A server that allows three future runs, and has the job `remind` with the id 1."""
    Path("everbell.toml").write_text("[api]\nmax_future_runs = 3\n")
    assert cli("job", "create", "remind", "--tz", "Asia/Tokyo", "--", "true") == EXIT_OK
    with Interfaces(cli, ()) as interfaces:
        yield interfaces


@pytest.fixture
def reminders(interfaces, cli):
    reminders = Reminders(
        tomorrow=defer(cli, "tomorrow 09:00"),
        in_nine_days=defer(cli, "9d"),
        cancelled=defer(cli, "5d"),
    )
    assert cli("run", "cancel", reminders.cancelled) == EXIT_OK
    return reminders


def json_of(cli, *words):
    assert cli(*words, "--json") == EXIT_OK, cli.err
    return json.loads(cli.out)["data"]


def defer(cli, at, *options):
    """Request a run of `remind` for a later time, and return its id."""
    return json_of(cli, "job", "run", "remind", "--at", at, *options)["id"]


def run_now(cli):
    """Request a run of `remind`, and return its id. It stays queued, because no node is running."""
    return json_of(cli, "job", "run", "remind")["id"]


def ids(runs):
    return [run["id"] for run in runs]


def test_the_confirmation_has_the_id_and_the_time_in_the_zone_of_the_job(interfaces, cli):
    assert cli("job", "run", "remind", "--at", "tomorrow 09:00") == EXIT_OK

    assert cli.out.endswith("09:00:00 JST\n")
    shown_id = cli.out.split()[1]
    assert ids(json_of(cli, "run", "list", "--future")) == [shown_id]


def test_a_run_that_was_cancelled_before_its_time_cannot_be_retried(reminders, cli):
    assert cli("run", "retry", reminders.cancelled) != EXIT_OK
    assert "nothing to repeat" in cli.err


def test_a_future_run_is_not_the_latest_run_of_its_job(reminders, cli):
    assert json_of(cli, "job", "get", "remind")["last_run"] is None

    assert cli("run", "logs", "--job", "remind") != EXIT_OK
    assert "has no runs yet" in cli.err


def test_run_list_only_counts_future_runs(reminders, cli):
    present = run_now(cli)

    assert ids(json_of(cli, "run", "list")) == [present]
    assert cli("run", "list") == EXIT_OK
    assert "2 future runs" in cli.err


def test_run_list_future_has_the_soonest_first_and_applies_filters(reminders, cli):
    run_now(cli)

    future = json_of(cli, "run", "list", "--future")

    assert ids(future) == [reminders.tomorrow, reminders.in_nine_days]
    assert json_of(cli, "run", "list", "--future", "--grep", "x") == []


def test_status_counts_future_runs_apart_from_those_that_wait(reminders, cli):
    present = run_now(cli)

    status = json_of(cli, "status")

    assert ids(status["waiting"]) == [present]
    assert status["future_runs"] == 2


def test_the_api_lists_all_runs_by_default(reminders, interfaces, cli):
    present = run_now(cli)

    assert sorted(ids(interfaces.api("GET", "/runs").data)) == sorted([present, *reminders])


def test_the_api_pages_through_future_runs(reminders, interfaces, cli):
    run_now(cli)

    first_page = interfaces.api("GET", "/runs?future=true&limit=1").json()["page"]
    rest = interfaces.api("GET", f"/runs?future=1&cursor={first_page['next']}").data

    assert first_page["total"] == 2
    assert first_page["next"] == reminders.tomorrow
    assert ids(rest) == [reminders.in_nine_days]


def test_the_dashboard_shows_future_runs_in_their_own_tab(reminders, interfaces):
    assert reminders.tomorrow not in interfaces.open("runs").html
    assert reminders.tomorrow in interfaces.open("runs?show=future").html


def test_deleting_a_job_names_the_future_runs_that_it_cancels(reminders, interfaces, cli):
    run_now(cli)

    assert "cancels 2 future runs" in interfaces.open("jobs/remind/delete").html
    assert cli("job", "delete", "remind", "--yes") == EXIT_OK
    assert "cancels 2 future runs" in cli.err


def request_with_key(interfaces, idempotency_key):
    client = AsgiClient(interfaces.app, local=True)
    headers = {"idempotency-key": idempotency_key}
    return interfaces.run(client.request("POST", "/jobs/1/runs", {"at": "2h"}, headers=headers))


def test_a_repeated_request_gets_the_same_run_even_at_the_limit(interfaces):
    first = request_with_key(interfaces, "a").data
    request_with_key(interfaces, "b")
    request_with_key(interfaces, "c")

    repeated = request_with_key(interfaces, "a").data

    assert repeated["id"] == first["id"]


def test_a_request_beyond_the_limit_is_refused_each_time(interfaces):
    statuses = [request_with_key(interfaces, key).status for key in ("a", "b", "c")]

    refused = request_with_key(interfaces, "d")
    repeated = request_with_key(interfaces, "d")

    assert statuses == [201, 201, 201]
    assert refused.status == 413
    assert "api.max_future_runs" in str(refused.json())
    assert repeated.status == 413


@pytest.mark.parametrize("at", ["soon", "", "11000d", "9999-12-31T23:59Z", "99999999999999d", 5])
def test_a_time_that_cannot_be_used_is_refused(interfaces, at):
    refused = interfaces.api("POST", "/jobs/1/runs", {"at": at})

    assert refused.status == 422
    assert "'/at'" in str(refused.json())
    assert interfaces.api("GET", "/runs").data == []


def test_the_command_refuses_to_wait_for_a_future_run(interfaces, cli):
    assert cli("job", "run", "remind", "--at", "2h", "--wait") == EXIT_USAGE
    assert interfaces.api("GET", "/runs").data == []


def test_an_external_job_cannot_get_a_future_run(interfaces, cli):
    external = json_of(cli, "job", "create", "elsewhere", "--external", "--every", "1h")

    refused = interfaces.api("POST", f"/jobs/{external['id']}/runs", {"at": "2h"})

    assert refused.status == 422
    assert interfaces.api("GET", "/runs").data == []


def test_a_time_in_the_past_is_refused(interfaces, cli):
    assert cli("job", "run", "remind", "--at", "1900-01-01") == EXIT_USAGE

    assert "is in the past" in cli.err
    assert interfaces.api("GET", "/runs").data == []


def test_the_form_needs_a_time(interfaces):
    interfaces.open("jobs/remind/run-later")

    assert "missing" in interfaces.press("Run later").html


def test_a_backup_keeps_a_future_run_with_its_data(cli):
    assert cli("job", "create", "remind", "--", "true") == EXIT_OK
    run_id = defer(cli, "400d", "--data", '{"user": 7}')
    assert cli("backup", "copy.db") == EXIT_OK
    assert cli("job", "delete", "remind", "--yes") == EXIT_OK

    assert cli("restore", "copy.db", "--yes") == EXIT_OK

    restored = json_of(cli, "run", "get", run_id)
    assert restored["state"] == "queued"
    assert restored["input"]["data"] == {"user": 7}
    assert cli("verify") == EXIT_OK


def test_a_change_to_each_machine_warns_of_future_runs(interfaces, cli):
    defer(cli, "9d")

    assert cli("job", "edit", "remind", "--run-on", "each") == EXIT_OK

    assert "its future runs won't start" in " ".join(cli.err.split())


def test_why_names_a_future_run_and_does_not_call_it_waiting(interfaces, cli):
    run_id = defer(cli, "tomorrow 9am")

    assert json_of(cli, "why", "remind")["after"]["run"]["id"] == run_id
    assert cli("why", "remind", "--at", "tomorrow 09:00") == EXIT_OK
    assert "is scheduled for" in cli.out
    assert run_id in cli.out
