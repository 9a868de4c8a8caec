"""`everbell failed` with and without `--include scheduled`."""

import json
import re
import shlex

import pytest

from everbell.cli.api import Api
from everbell.cli.output import with_short_times
from everbell.client.errors import api_error
from everbell.domain.times import HOUR_US
from everbell.shapes.job import to_draft
from everbell.shapes.times import iso
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import scheduled_work
from everbell.usecases.runs.owed import earlier as earlier_slots
from everbell.usecases.runs.owed import pages
from everbell.usecases.server.samples import earlier
from support.interfaces import Interfaces
from support.owing import OWES_EACH, record_slots, run_queued

SCHEDULED = ("--include", "scheduled")


@pytest.fixture
def ways(ready, monkeypatch):
    monkeypatch.setattr(scheduled_work, "PAGE", 2)
    monkeypatch.setattr(pages, "JOBS_MAX", 1)
    with Interfaces(ready, ("shop",)) as opened:
        add_job(opened, "fine", "succeeded")  # its page is empty
        yield opened


def add_job(ways, name, *states, **fields):
    body = {"name": name, "action": {"kind": "command", "argv": ["true"]}, **OWES_EACH, **fields}
    job_id = ways.api("POST", "/jobs", body).data["id"]
    services = ways.services
    return ways.run(record_slots(services.store, job_id, services.clock.now_us(), *states))


def sent(ways):
    return ways.run(run_queued(ways.services.store, ways.services.clock.now_us()))


def paste(cli):
    """Type each command of the last message."""
    commands = re.findall("`everbell ([^`]+)`", cli.err)
    assert commands
    for words in map(shlex.split, commands):
        assert cli(*words, *(["--yes"] if words[1] in {"retry", "dismiss"} else [])) == 0


LATEST = {"misfire": {"policy": "latest"}}


@pytest.mark.parametrize(("counted", "amount"), [(10, "3"), (2, "at least 2")])
def test_earlier_slots_are_named_since_the_last_success(ready, ways, monkeypatch, counted, amount):
    monkeypatch.setattr(earlier_slots, "COUNTED", counted)
    slots = add_job(ways, "sync", "failed", "succeeded", "missed", *["failed"] * 3, **LATEST)
    add_job(ways, "recovered", "failed", "succeeded", **LATEST)
    assert ready("failed", "retry", *SCHEDULED, "--yes") == 0
    assert sent(ways) == {2: slots[5:]}
    assert f"`sync`, {amount} earlier runs" in ready.err

    paste(ready)

    assert sent(ways) == {2: slots[2:5]}


def test_the_command_for_earlier_slots_inherits_no_risk(ready, ways):
    slots = add_job(ways, "pay", "failed", "succeeded", delivery="at_most_once", **LATEST)
    since = ("--since", iso(slots[0]))
    assert ready("failed", "retry", *SCHEDULED, "--include", "at_most_once", *since) == 0

    paste(ready)
    assert sent(ways) == {}

    paste(ready)
    assert sent(ways) == {2: slots[:1]}


def test_the_advice_for_a_parked_job_resumes_it_and_runs_the_slot_once(ready, ways):
    slots = add_job(ways, "invoice", "failed", on_failure={"park_after": 1}, **LATEST)
    store = ways.services.store
    assert ways.run(store.get_job(2)).parked
    assert ready("failed", "retry", *SCHEDULED, "--yes") == 0

    paste(ready)

    assert not ways.run(store.get_job(2)).parked
    assert sent(ways) == {2: slots}


def test_earlier_slots_need_a_start(ready, ways):
    add_job(ways, "sync", "failed", "failed", **LATEST)

    assert ready("failed", "retry", "--include", "earlier", "--yes") != 0

    assert "--since" in ready.err
    assert sent(ways) == {}


def test_the_list_marks_slots_and_counts_beyond_its_limit(ready, ways):
    slots = add_job(ways, "export", "missed", "failed", "missed", "succeeded")

    assert ready("failed", "list", *SCHEDULED, "--limit", "2") == 0

    rows = [line.split("\t")[2:4] for line in ready.out.splitlines()]
    assert rows == [["slot", "state"], [iso(slots[0]), "never ran"], [iso(slots[1]), "failed"]]
    assert "3 scheduled runs are not done (1 failed, 2 never ran)" in ready.err
    assert "raise --limit" in ready.err
    paste(ready)
    assert sorted(sent(ways)[2]) == slots[:3]


@pytest.mark.parametrize("verb", ["retry", "dismiss"])
def test_question_dry_run_and_result_name_each_job_and_period(ready, ways, verb):
    add_job(ways, "export", "failed", "failed", "failed", timezone="Asia/Tokyo")

    for flags, code in (((), 2), (("--dry-run",), 0), (("--yes",), 0)):
        assert ready("failed", verb, *SCHEDULED, *flags) == code
        assert re.search("`export`: 3 slots, from .* JST to .* JST", ready.out + ready.err)

    assert bool(sent(ways)) == (verb == "retry")
    assert ready("failed", "list", *SCHEDULED) == 0
    assert "no failed work, and no scheduled run to retry" in ready.err


@pytest.mark.parametrize(
    ("state", "fields"),
    [("missed", {}), ("failed", {"delivery": "at_most_once"}), ("failed", {"overlap": "replace"})],
)
def test_the_advice_for_what_is_left_out_keeps_the_filters(ready, ways, state, fields):
    slots = add_job(ways, "fine", *[state] * 4, project="shop", **fields)
    period = ("--since", iso(slots[1]), "--until", iso(slots[2]))
    assert ready("failed", "retry", *SCHEDULED, *period, "--yes") == 0
    assert sent(ways) == {}

    paste(ready)

    assert sent(ways) == {2: slots[1:3]}


@pytest.mark.parametrize("verb", ["list", "retry", "dismiss"])
def test_without_the_value_nothing_is_searched_but_the_command_is_named(
    ready, ways, verb, monkeypatch
):
    add_job(ways, "export", "failed")
    add_job(ways, "other", "failed")
    with monkeypatch.context() as patch:
        patch.delattr(scheduled_work, "read_page")
        assert ready("failed", verb, "--json") == 0
        assert "scheduled" not in ready.out + ready.err
        assert ready("failed", verb, "--job", "export") == 0

    paste(ready)

    assert "export" in ready.out
    assert "other" not in ready.out


@pytest.mark.parametrize(
    ("verb", "problem"),
    [
        ("list", {"status": 400, "code": "unknown_parameter"}),
        ("retry", {"status": 422, "errors": [{"pointer": "/include/0"}]}),
        ("dismiss", {"status": 422, "errors": [{"pointer": "/include"}]}),
    ],
)
def test_an_older_server_needs_an_upgrade(ready, monkeypatch, verb, problem):
    def refuse(*_, **__):
        raise api_error(problem["status"], json.dumps({"code": "invalid"} | problem).encode(), None)

    monkeypatch.setattr(Api, "call", refuse)

    assert ready("failed", verb, *SCHEDULED) == 2
    assert "upgrade" in ready.err


@pytest.mark.parametrize("state", ["failed", "missed"])
def test_the_advice_of_why_can_be_pasted(ready, ways, state):
    services = ways.services
    body = {"name": "export", "action": {"kind": "command", "argv": ["true"]}, **OWES_EACH}
    draft, _ = to_draft(body | {"timezone": "Asia/Tokyo"})
    [job] = ways.run(jobs.create(earlier(services, HOUR_US), LOCAL, [draft]))
    states = (state, "succeeded", state, state)
    slots = ways.run(record_slots(services.store, job.id, services.clock.now_us(), *states))

    assert ready("--config", "everbell.toml", "why", "export", "--at", iso(slots[-1])) == 0
    [command] = re.findall(r"everbell ([^`\n]*failed retry[^`\n]*)", ready.out)

    assert ready(*shlex.split(command), "--yes") == 0
    assert sorted(sent(ways)[2]) == slots[2:]
    assert "--config" in command


def test_a_command_without_backticks_keeps_its_time():
    hint = "to continue: everbell failed retry --since 2026-03-01T02:00:00+00:00"

    assert with_short_times(hint, "Asia/Tokyo") == hint


def test_the_pointer_to_slots_does_not_extend_at_most_once_to_them(ready):
    assert ready("failed", "retry", "--include", "at_most_once", "--yes") == 0

    assert "`everbell failed retry --include scheduled`" in ready.err
