"""What people type works, or gets the right hint."""

import json
import sys

import pytest


@pytest.fixture
def cli3(cli):
    for name, *more in (("a", "--tag", "db"), ("b", "--tz", "Asia/Tokyo"), ("c",)):
        assert cli("job", "create", name, *more, "--", "true") == 0
    return cli


def enabled(cli):
    assert cli("job", "list", "--json") == 0
    return {it["name"]: it["enabled"] for it in json.loads(cli.out)["data"]}


def test_several_jobs_are_changed_or_none(cli3):
    cli = cli3
    assert cli("job", "disable", "a", "nope") != 0
    assert cli("job", "delete", "a", "nope", "--yes") != 0
    assert cli("job", "delete", "a", "b") != 0
    assert enabled(cli) == {"a": True, "b": True, "c": True}
    assert cli("job", "disable", "a", "b", "a") == 0
    assert cli.out == "job 1 `a` disabled\njob 2 `b` disabled\n"
    assert cli("job", "enable", "a", "--json") == 0
    assert json.loads(cli.out)["data"]["name"] == "a"
    assert cli("job", "enable", "a", "b", "--json") == 0
    assert [it["enabled"] for it in json.loads(cli.out)["data"]] == [True, True]
    assert cli("job", "delete", "a", "b", "--yes") == 0
    assert enabled(cli) == {"c": True}


def test_lists_show_tags_and_future_runs_in_one_zone(cli3, monkeypatch):
    cli = cli3
    monkeypatch.setattr("everbell.cli.jobs.job.local_zone", lambda: "Asia/Kolkata")
    for name in "ab":
        assert cli("job", "run", name, "--at", "friday 18:00") == 0
    monkeypatch.setattr(type(sys.stdout), "isatty", lambda _: True, raising=False)
    monkeypatch.setenv("COLUMNS", "160")
    assert cli("job", "list") == 0
    head, a, b, _ = cli.out.splitlines()
    assert "NEXT IST" in head
    assert a.endswith("db")
    assert "Asia/Tokyo" in b
    assert "14:30:00" in b
    assert cli("job", "next", "b") == 0
    assert "18:00:00" in cli.out
    assert "requested" in cli.out


def test_hints(cli3):
    cli = cli3
    assert cli("job", "run", "a", "--at", "soon") != 0
    assert "friday 18:00" in cli.err
    assert "ago" not in cli.err
    for word, hint in (("undo", "job restore"), ("copy", "Duplicate")):
        assert cli("job", word, "a") != 0
        assert hint in cli.err


def test_a_search_of_output_skips_alerts_unless_one_is_named(cli3, monkeypatch):
    asked = []

    def pages(_api, _operation, query, _limit):
        asked.append(query["without_alerts"])
        return {"data": [{"id": "1-1", "matching_line": "disk full"}]}

    monkeypatch.setattr("everbell.cli.api.Api.pages", pages)
    for more in ((), ("--job", "a")):
        assert cli3("run", "list", "--grep", "disk", *more) == 0
        assert cli3.out.endswith("\tdisk full\n")
    assert asked == [True, None]
