"""`job delete` with several jobs stops them all before it deletes a long history."""

import json
from contextlib import closing
from pathlib import Path

import apsw
import pytest

from everbell.cli.api import Api
from everbell.client.errors import AnswerLost, Conflict, Problem
from everbell.stores.sqlite.queries import job_cleanups
from support.databases.long_history import history_script

OLD_NAMES = ("a", "b", "c")
ENABLED_OLD_JOBS = "SELECT count(*) FROM jobs WHERE id <= 3 AND enabled"


def apply(cli, names):
    action = {"kind": "command", "argv": ["true"]}
    jobs = [{"name": name, "schedule": "* * * * *", "action": action} for name in names]
    Path("jobs.json").write_text(json.dumps({"owner": "shop", "jobs": jobs}))
    return cli("apply", "-f", "jobs.json", "--yes")


def query(sql):
    with closing(apsw.Connection("everbell.db")) as db:
        return db.execute(sql).get


@pytest.fixture(autouse=True)
def _old_jobs(cli):
    assert apply(cli, OLD_NAMES) == 0
    for job_id in (1, 2, 3):
        query(history_script(job_id, job_cleanups.BATCH_ROWS + 1))


def delete_all(cli):
    return cli("job", "delete", *OLD_NAMES, "--yes")


def test_no_job_runs_during_a_clean_up(cli, monkeypatch):
    delete_batch = job_cleanups.delete_batch
    enabled_counts = set()

    def count_and_delete(sql, job_id):
        enabled_counts.add(sql.execute(ENABLED_OLD_JOBS).get)
        return delete_batch(sql, job_id)

    monkeypatch.setattr(job_cleanups, "delete_batch", count_and_delete)

    assert delete_all(cli) == 0

    assert enabled_counts == {0}
    assert query("SELECT count(*) FROM runs") == 0


def test_after_a_timeout_the_printed_command_deletes_the_other_jobs(cli, monkeypatch):
    call = Api.call

    def time_out(api, operation, *words, **fields):
        answer = call(api, operation, *words, **fields)
        if operation == "jobs_delete":
            raise AnswerLost("timed out")
        return answer

    with monkeypatch.context() as patch:
        patch.setattr(Api, "call", time_out)
        assert delete_all(cli) != 0
    check, finish = (text.split("`")[0].split() for text in cli.err.split("`everbell ")[1:])

    assert query(ENABLED_OLD_JOBS) == 0
    assert cli(*check) != 0
    assert "it was deleted" in cli.err
    assert cli(*finish, "--yes") == 0
    assert query("SELECT count(*) FROM jobs") == 0


def test_more_jobs_than_a_batch_holds_are_deleted(cli, monkeypatch):
    monkeypatch.setenv("EVERBELL_API_MAX_BATCH", "1")

    assert delete_all(cli) == 0

    assert query("SELECT count(*) FROM jobs") == 0


def refuse_deletions(monkeypatch):
    call = Api.call

    def refuse(api, operation, *words, **fields):
        if operation == "jobs_delete":
            raise Conflict(Problem(status=409, detail="it is a copy"))
        return call(api, operation, *words, **fields)

    monkeypatch.setattr(Api, "call", refuse)


def test_a_refused_deletion_leaves_the_other_jobs_enabled_with_their_work(cli, monkeypatch):
    first_slot = "SELECT min(slot_us) FROM runs WHERE job_id = 2"
    query(f"UPDATE runs SET state = 'queued' WHERE job_id = 2 AND slot_us = ({first_slot})")
    assert cli("job", "run", "c", "--at", "in 1h") == 0
    enabled_before = query(ENABLED_OLD_JOBS)
    refuse_deletions(monkeypatch)

    assert delete_all(cli) != 0
    assert query(ENABLED_OLD_JOBS) == enabled_before
    assert query("SELECT count(*) FROM runs WHERE state = 'queued'") == 2


def test_a_refused_deletion_leaves_a_disabled_job_disabled(cli, monkeypatch):
    assert cli("job", "disable", "c") == 0
    refuse_deletions(monkeypatch)

    assert delete_all(cli) != 0

    assert query("SELECT id FROM jobs WHERE enabled ORDER BY id") == [1, 2]
