"""Stalled jobs, retries and references on the command line, over a real store."""

import contextlib
import json
import time

import apsw
import pytest


def data(cli):
    return json.loads(cli.out)["data"]


def sql(statement, *values):
    with contextlib.closing(apsw.Connection("everbell.db")) as db:
        db.execute(statement, values)


@pytest.mark.parametrize("is_readable", [True, False])
def test_every_command_shows_a_stalled_job(cli, is_readable):
    assert cli("job", "create", "fine", "--every", "1h", "--", "true") == 0
    assert cli("job", "create", "stuck", "--every", "1h", "--", "true") == 0
    sql("UPDATE jobs SET next_slot_us = ? WHERE name = 'stuck'", int((time.time() - 700) * 1e6))
    if not is_readable:
        sql("UPDATE definitions SET definition = json_set(definition, '$.new', 1) WHERE job_id = 2")
    cause = "no node is up" if is_readable else "a node that can read it"
    for command in (["status"], ["doctor"], ["why", "stuck"], ["verify"], ["verify", "--job", "2"]):
        cli(*command)
        text = " ".join((cli.out + cli.err).split())
        assert text.count("is stalled since") == 1, command
        assert cause in text
    assert cli("status", "--json") == 0
    assert [one["job"] for one in data(cli)["stalled"]] == ["stuck"]
    assert cli("verify", "--job", "fine", "--json") == 0
    assert data(cli)["stalled"] == []


def test_a_retry_keeps_the_slot_and_fills_it(cli):
    assert cli("job", "create", "a", "--cron", "* * * * *", "--", "true") == 0
    fill = ("backfill", "a", "--from", "5m ago", "--max", "1", "--json")
    assert cli(*fill, "--yes") == 0
    first = last = data(cli)["slots"][0]["run"]
    for state in ("failed", "failed"):
        # Retries of a slot are sorted by the end of the run that each follows.
        end = "UPDATE runs SET state = ?, finished_us = ? WHERE state = 'queued'"
        sql(end, state, time.time_ns() // 1000)
        assert cli("run", "retry", last["id"], "--json") == 0
        last = data(cli)
        assert last["slot"] == first["slot"]
        assert last["trigger"] == "retry"
        assert cli("run", "list", "--json") == 0
        assert data(cli)[0]["id"] == last["id"]
    sql(end, "succeeded", time.time_ns() // 1000)
    assert cli("backfill", "a", "--from", first["slot"], "--dry-run", "--json") == 0
    assert data(cli)["done"] == 1


def test_a_hold_warns_about_pending_retries_unless_it_pauses_them(cli):
    assert cli("job", "create", "a", "--", "true") == 0
    assert cli("job", "run", "a") == 0
    sql("UPDATE runs SET state = 'claimed', attempt = 2")
    assert cli("hold", "job", "a") == 0
    assert "1 retry is pending" in cli.err
    assert cli("hold", "all", "--pause-retries") == 0
    assert "pending" not in cli.err
    assert cli("hold", "list", "--json") == 0
    assert [one["pause_retries"] for one in data(cli)] == [False, True]


@pytest.fixture
def chain(cli):
    assert cli("job", "create", "load", "--", "true") == 0
    assert cli("job", "create", "extract", "--then", "load", "--", "true") == 0
    assert cli("alert", "create", "pager", "--to", "https://example.com/", "--job", "load") == 0
    return cli


def test_a_renamed_job_keeps_its_chains_and_alerts(chain):
    assert chain("job", "edit", "load", "--name", "ingest") == 0
    assert "`extract` now refers to the renamed job" in chain.err
    assert chain("job", "get", "extract", "--json") == 0
    assert [one["job"] for one in data(chain)["then"]] == ["ingest"]
    assert chain("job", "get", "pager", "--json") == 0
    assert data(chain)["action"]["jobs"] == ["ingest"]


def test_delete_and_doctor_name_what_refers_to_a_job(chain):
    assert chain("job", "delete", "load", "--yes") == 0
    assert "`extract` still refers to it" in chain.err
    assert "`pager` still refers to it" in chain.err
    chain("doctor")
    assert " ".join(chain.out.split()).count("refers to job `load`, which doesn't exist") == 2


def test_apply_names_what_refers_to_a_job_that_it_removes(cli, tmp_path):
    def apply(name):
        job = {"name": name, "action": {"kind": "command", "argv": ["true"]}}
        (tmp_path / "jobs.json").write_text(json.dumps({"owner": "git", "jobs": [job]}))
        assert cli("apply", "-f", "jobs.json", "--yes") == 0, cli.err

    apply("load")
    assert cli("job", "create", "extract", "--then", "load", "--", "true") == 0
    apply("ingest")
    assert "`load` is removed, but `extract` still refers to it" in cli.out + cli.err
