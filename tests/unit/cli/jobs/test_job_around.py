"""Checks, chained jobs and limits of a job on the command line."""

import asyncio
import json
from pathlib import Path

import pytest


def job(cli, key="a"):
    assert cli("job", "get", key, "--json") == 0
    return json.loads(cli.out)["data"]


def create(cli, *options):
    return cli("job", "create", "a", *options, "--", "true")


def test_check_then_and_limit_reach_the_job_and_are_shown(cli):
    options = [
        "--check", "test -e 'a file'", "--then", "b", "--then", "c:failure",
        "--then", "d:e:always:5m", "--limit", "db", "--limit", "net",
    ]  # fmt: skip
    assert create(cli, *options) == 0, cli.err
    made = job(cli)
    assert made["check"]["argv"] == ["test", "-e", "a file"]
    assert made["then"] == [
        {"job": "b", "on": "success", "delay": 0},
        {"job": "c", "on": "failure", "delay": 0},
        {"job": "d:e", "on": "always", "delay": 300},
    ]
    assert made["limits"] == ["db", "net"]
    assert cli("job", "get", "a") == 0
    for heading in ("CHECK", "THEN", "LIMITS"):
        assert f"\n{heading} " in cli.out


def test_an_edit_changes_and_clears_them(cli):
    assert create(cli, "--check", "true", "--then", "b", "--limit", "db") == 0
    edited = ("--check-url", "http://example.com/work", "--then", "c", "--limit", "net")
    assert cli("job", "edit", "a", *edited) == 0, cli.err
    changed = job(cli)
    assert changed["check"]["url"] == edited[1]
    assert changed["check"]["method"] == "GET"
    assert [one["job"] for one in changed["then"]] == ["c"]
    assert changed["limits"] == ["net"]
    assert cli("job", "edit", "a", "--no-check", "--no-then", "--no-limit") == 0
    changed = job(cli)
    assert changed["check"] is None
    assert changed["then"] == []
    assert changed["limits"] == []


@pytest.mark.parametrize(
    ("options", "said"),
    [
        (
            ["--check", "true", "--check-url", "http://x"],
            "--check-url can't be combined",
        ),
        (["--check", "a 'b"], "quote that isn't closed"),
        (["--check", " "], "--check is empty"),
        (["--then", "b:failed"], "not `b:failed`"),
        (["--then", "b:always:soon"], "`soon` is not a duration"),
        (["--then", ""], "--then is empty"),
        (["--limit", "a b"], "limits.0"),
        (["--then", "a"], "forms a cycle: a > a"),
    ],
)
def test_invalid_fields_are_reported(cli, options, said):
    assert create(cli, *options) == 2
    assert said in cli.err


def test_an_option_and_its_opposite_are_refused(cli):
    assert create(cli) == 0
    assert cli("job", "edit", "a", "--no-limit", "--limit", "db") == 2
    assert "--no-limit and --limit can't be combined" in cli.err


def test_limits_are_set_listed_and_forgotten(cli):
    assert create(cli, "--limit", "db") == 0
    assert cli("limit", "list", "--json") == 0
    [listed] = json.loads(cli.out)["data"]
    assert listed["name"] == "db"
    assert listed["most"] == 1
    assert listed["jobs"] == 1
    assert cli("limit", "set", "db", "3") == 0, cli.err
    assert cli("limit", "get", "db", "--json") == 0
    assert json.loads(cli.out)["data"]["most"] == 3
    assert cli("list", "limits") == 0
    assert cli("limit", "delete", "db") == 0
    assert "run one at a time" in cli.err
    assert cli("limit", "delete", "db") == 5
    assert "`everbell limit list` shows them" in cli.err
    assert cli("limit", "set", "db", "0") == 2


def test_a_run_shows_what_it_follows_and_what_follows_it(cli):
    from everbell.domain.jobs.policies import Then
    from everbell.domain.pipelines.chain import follower_key
    from everbell.domain.run import RunKey
    from everbell.ports.store import NewRun
    from everbell.stores.sqlite import SqliteStore

    assert create(cli, "--then", "b") == 0
    assert cli("job", "create", "b", "--", "true") == 0
    assert cli("job", "run", "a", "--json") == 0
    parent = json.loads(cli.out)["data"]["id"]
    key = follower_key(RunKey.parse(parent), Then(job="b"), 2)

    async def follow():
        [path] = Path().glob("*.db")
        store = await SqliteStore.open(path)
        new = NewRun(
            key=key, project_id=1, version=1, trigger="chain", due_us=1,
            reason=f"after {parent} succeeded", parent=parent,
        )  # fmt: skip
        await store.enqueue(new, 1)
        await store.close()

    asyncio.run(follow())
    assert cli("run", "show", parent) == 0
    assert f"THEN       {key.id} (b, queued)" in cli.out
    assert cli("run", "show", key.id) == 0
    assert f"PARENT     {parent} (a, queued)" in cli.out


def test_relative_paths_of_a_job_that_has_a_directory(cli):
    Path("app").mkdir()
    Path("app/work").touch(0o755)
    Path("app/work").write_text("#!/bin/sh\n")
    assert cli("job", "create", "a", "--cwd", "app", "--", "./work") == 0
    remarks = cli.err
    assert cli("job", "edit", "a", "--check", "app/work", "--", "./work", "now") == 0
    edited = job(cli)
    assert edited["action"]["argv"] == ["./work", "now"]
    assert edited["check"]["argv"] == [str(Path.cwd() / "app/work")]
    assert cli("job", "edit", "a", "--cwd", ".") == 0
    assert job(cli)["action"]["cwd"] == str(Path.cwd())
    assert "not an executable" not in remarks


def test_a_word_in_front_of_the_dashes_gets_a_warning(cli):
    assert create(cli, "--schedule", "daily", "at", "02:00") == 0
    assert "the command begins with `at`" in cli.err


def test_an_override_counts_as_a_schedule(cli):
    assert create(cli, "--override", "@daily") == 0
    assert "no schedule" not in cli.err


def test_a_description_may_look_like_a_time(cli):
    assert create(cli, "--description", "2026-02-30T00:00:00Z") == 0
    assert cli("job", "get", "a") == 0
    assert "2026-02-30T00:00:00Z" in cli.out
