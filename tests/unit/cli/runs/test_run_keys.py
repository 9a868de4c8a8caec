"""An application's own keys of future runs: on the command line, in the API and on pages."""

import json
from pathlib import Path

import pytest

from everbell.cli.messages import EXIT_OK, EXIT_USAGE
from everbell.usecases.runs import keyed_runs
from support.callers.interfaces import Interfaces


@pytest.fixture
def interfaces(cli):
    """A server that allows three future runs, and has the job `remind` with the id 1."""
    Path("everbell.toml").write_text("[api]\nmax_future_runs = 3\n")
    assert cli("job", "create", "remind", "--", "true") == EXIT_OK
    with Interfaces(cli, ()) as interfaces:
        yield interfaces


def request(interfaces, key, at="2h"):
    return interfaces.api("POST", "/jobs/1/runs", {"at": at, "key": key})


def waiting_keys(interfaces):
    return [run.get("key") for run in interfaces.api("GET", "/runs?future=true").data]


def test_a_second_request_with_a_key_moves_the_run(interfaces, cli):
    assert cli("job", "run", "remind", "--at", "2h", "--key", "customer-7") == EXIT_OK
    moved = request(interfaces, "customer-7", "5h").data

    assert cli("run", "list", "--job", "remind", "--key", "customer-7", "--json") == EXIT_OK
    [found] = json.loads(cli.out)["data"]
    assert found["id"] == moved["id"]
    assert found["key"] == "customer-7"
    assert found["reason"] == ""
    assert waiting_keys(interfaces) == ["customer-7"]


def test_only_a_run_with_a_key_shows_one(interfaces):
    plain = interfaces.api("POST", "/jobs/1/runs", {"at": "2h"}).data
    keyed = request(interfaces, "customer-7").data

    assert "key" not in interfaces.api("GET", f"/runs/{plain['id']}").data
    assert interfaces.api("GET", f"/runs/{keyed['id']}").data["key"] == "customer-7"


def test_a_run_can_be_moved_at_the_limit(interfaces):
    statuses = [request(interfaces, key).status for key in "abcad"]

    assert statuses == [201, 201, 201, 201, 413]


def test_a_cancelled_run_frees_its_place_at_once(interfaces, cli):
    for key in "abcd":
        request(interfaces, key)

    assert cli("run", "cancel", "--job", "remind", "--key", "a") == EXIT_OK

    assert request(interfaces, "d").status == 201


def test_cancelling_a_key_twice_succeeds(interfaces, cli):
    request(interfaces, "customer-7")

    codes = [cli("run", "cancel", "--job", "remind", "--key", "customer-7") for _ in range(2)]

    assert codes == [EXIT_OK, EXIT_OK]
    assert waiting_keys(interfaces) == []


def test_an_unknown_key_is_not_found(interfaces):
    assert interfaces.api("POST", "/jobs/1/cancel-key", {"key": "customer-7"}).status == 404


@pytest.mark.parametrize("key", ["", "k" * 201, "a\nb", "a\x00"])
def test_an_invalid_key_or_prefix_is_refused(interfaces, key):
    assert request(interfaces, key).status == 422
    assert interfaces.api("POST", "/jobs/1/cancel-key", {"key": key}).status == 422
    assert interfaces.api("POST", "/jobs/1/cancel-prefix", {"prefix": key}).status == 422


def test_a_key_without_a_time_starts_nothing(interfaces):
    assert interfaces.api("POST", "/jobs/1/runs", {"key": "customer-7"}).status == 422
    assert interfaces.api("GET", "/runs").data == []


def test_a_prefix_is_cancelled_over_several_requests(interfaces, cli, monkeypatch):
    monkeypatch.setattr(keyed_runs, "PREFIX_KEYS_MAX", 1)
    for key in ("customer-7:a", "customer-7:b", "customer-70:a"):
        request(interfaces, key)

    assert (
        cli("run", "cancel", "--job", "remind", "--key-prefix", "customer-7:", "--yes") == EXIT_OK
    )

    assert waiting_keys(interfaces) == ["customer-70:a"]


def test_a_prefix_needs_a_confirmation(interfaces, cli):
    request(interfaces, "customer-7:a")

    assert cli("run", "cancel", "--job", "remind", "--key-prefix", "customer-7:") == EXIT_USAGE

    assert waiting_keys(interfaces) == ["customer-7:a"]


def test_the_dashboard_requests_and_finds_a_run_by_its_key(interfaces):
    request(interfaces, "customer-8")
    interfaces.open("/ui/jobs/1/run-later")
    interfaces.press("Run later", at="2h", key="customer-7")

    page = interfaces.open("/ui/runs?job=1&key=customer-7")

    assert "<code>customer-7</code>" in page.html
    assert "customer-8" not in page.html


@pytest.mark.parametrize(("match", "left"), [("key", ["ab", "b"]), ("prefix", ["b"])])
def test_the_dashboard_cancels_by_key(interfaces, match, left):
    for key in ("a", "ab", "b"):
        request(interfaces, key)

    interfaces.open("/ui/jobs/1/cancel-key")
    interfaces.press("Cancel runs", key="a", match=match)

    assert sorted(waiting_keys(interfaces)) == left
