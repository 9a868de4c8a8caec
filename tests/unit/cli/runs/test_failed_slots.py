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
from support.callers.interfaces import Interfaces
from support.databases.owing import OWES_EACH, record_slots, run_queued

SCHEDULED = ("--include", "scheduled")


@pytest.fixture
def interfaces(cli, monkeypatch):
    monkeypatch.setattr(scheduled_work, "PAGE", 2)
    monkeypatch.setattr(pages, "JOBS_MAX", 1)
    with Interfaces(cli, ("shop",)) as opened:
        add_job(opened, "fine", "succeeded")  # its page is empty
        yield opened


def add_job(interfaces, name, *states, **fields):
    body = {"name": name, "action": {"kind": "command", "argv": ["true"]}, **OWES_EACH, **fields}
    job_id = interfaces.api("POST", "/jobs", body).data["id"]
    services = interfaces.services
    return interfaces.run(record_slots(services.store, job_id, services.clock.now_us(), *states))


def sent(interfaces):
    return interfaces.run(run_queued(interfaces.services.store, interfaces.services.clock.now_us()))


def paste(cli):
    """Type each command of the last message."""
    commands = re.findall("`everbell ([^`]+)`", cli.err)
    assert commands
    for words in map(shlex.split, commands):
        assert cli(*words, *(["--yes"] if words[1] in {"retry", "dismiss"} else [])) == 0


LATEST = {"misfire": {"policy": "latest"}}


@pytest.mark.parametrize(("counted", "amount"), [(10, "3"), (2, "at least 2")])
def test_earlier_slots_are_named_since_the_last_success(
    cli, interfaces, monkeypatch, counted, amount
):
    monkeypatch.setattr(earlier_slots, "COUNTED", counted)
    slots = add_job(interfaces, "sync", "failed", "succeeded", "missed", *["failed"] * 3, **LATEST)
    add_job(interfaces, "recovered", "failed", "succeeded", **LATEST)
    assert cli("failed", "retry", *SCHEDULED, "--yes") == 0
    assert sent(interfaces) == {2: slots[5:]}
    assert f"`sync`, {amount} earlier runs" in cli.err

    paste(cli)

    assert sent(interfaces) == {2: slots[2:5]}


def test_the_command_for_earlier_slots_inherits_no_risk(cli, interfaces):
    slots = add_job(interfaces, "pay", "failed", "succeeded", delivery="at_most_once", **LATEST)
    since = ("--since", iso(slots[0]))
    assert cli("failed", "retry", *SCHEDULED, "--include", "at_most_once", *since) == 0

    paste(cli)
    assert sent(interfaces) == {}

    paste(cli)
    assert sent(interfaces) == {2: slots[:1]}


def test_the_advice_for_a_parked_job_resumes_it_and_runs_the_slot_once(cli, interfaces):
    slots = add_job(interfaces, "invoice", "failed", on_failure={"park_after": 1}, **LATEST)
    store = interfaces.services.store
    assert interfaces.run(store.get_job(2)).parked
    assert cli("failed", "retry", *SCHEDULED, "--yes") == 0

    paste(cli)

    assert not interfaces.run(store.get_job(2)).parked
    assert sent(interfaces) == {2: slots}


def test_earlier_slots_need_a_start(cli, interfaces):
    add_job(interfaces, "sync", "failed", "failed", **LATEST)

    assert cli("failed", "retry", "--include", "earlier", "--yes") != 0

    assert "--since" in cli.err
    assert sent(interfaces) == {}


def test_the_list_marks_slots_and_counts_beyond_its_limit(cli, interfaces):
    slots = add_job(interfaces, "export", "missed", "failed", "missed", "succeeded")

    assert cli("failed", "list", *SCHEDULED, "--limit", "2") == 0

    rows = [line.split("\t")[2:4] for line in cli.out.splitlines()]
    assert rows == [["slot", "state"], [iso(slots[0]), "never ran"], [iso(slots[1]), "failed"]]
    assert "3 scheduled runs are not done (1 failed, 2 never ran)" in cli.err
    assert "raise --limit" in cli.err
    paste(cli)
    assert sorted(sent(interfaces)[2]) == slots[:3]


@pytest.mark.parametrize("verb", ["retry", "dismiss"])
def test_question_dry_run_and_result_name_each_job_and_period(cli, interfaces, verb):
    add_job(interfaces, "export", "failed", "failed", "failed", timezone="Asia/Tokyo")

    for flags, code in (((), 2), (("--dry-run",), 0), (("--yes",), 0)):
        assert cli("failed", verb, *SCHEDULED, *flags) == code
        assert re.search("`export`: 3 slots, from .* JST to .* JST", cli.out + cli.err)

    assert bool(sent(interfaces)) == (verb == "retry")
    assert cli("failed", "list", *SCHEDULED) == 0
    assert "no failed work, and no scheduled run to retry" in cli.err


@pytest.mark.parametrize(
    ("state", "fields"),
    [("missed", {}), ("failed", {"delivery": "at_most_once"}), ("failed", {"overlap": "replace"})],
)
def test_the_advice_for_what_is_left_out_keeps_the_filters(cli, interfaces, state, fields):
    slots = add_job(interfaces, "fine", *[state] * 4, project="shop", **fields)
    period = ("--since", iso(slots[1]), "--until", iso(slots[2]))
    assert cli("failed", "retry", *SCHEDULED, *period, "--yes") == 0
    assert sent(interfaces) == {}

    paste(cli)

    assert sent(interfaces) == {2: slots[1:3]}


@pytest.mark.parametrize("verb", ["list", "retry", "dismiss"])
def test_without_the_value_nothing_is_searched_but_the_command_is_named(
    cli, interfaces, verb, monkeypatch
):
    add_job(interfaces, "export", "failed")
    add_job(interfaces, "other", "failed")
    with monkeypatch.context() as patch:
        patch.delattr(scheduled_work, "read_page")
        assert cli("failed", verb, "--json") == 0
        assert "scheduled" not in cli.out + cli.err
        assert cli("failed", verb, "--job", "export") == 0

    paste(cli)

    assert "export" in cli.out
    assert "other" not in cli.out


@pytest.mark.parametrize(
    ("verb", "problem"),
    [
        ("list", {"status": 400, "code": "unknown_parameter"}),
        ("retry", {"status": 422, "errors": [{"pointer": "/include/0"}]}),
        ("dismiss", {"status": 422, "errors": [{"pointer": "/include"}]}),
    ],
)
def test_an_older_server_needs_an_upgrade(cli, monkeypatch, verb, problem):
    def refuse(*_, **__):
        raise api_error(problem["status"], json.dumps({"code": "invalid"} | problem).encode(), None)

    monkeypatch.setattr(Api, "call", refuse)

    assert cli("failed", verb, *SCHEDULED) == 2
    assert "upgrade" in cli.err


@pytest.mark.parametrize("state", ["failed", "missed"])
def test_the_advice_of_why_can_be_pasted(cli, interfaces, state):
    services = interfaces.services
    body = {"name": "export", "action": {"kind": "command", "argv": ["true"]}, **OWES_EACH}
    draft, _ = to_draft(body | {"timezone": "Asia/Tokyo"})
    [job] = interfaces.run(jobs.create(earlier(services, HOUR_US), LOCAL, [draft]))
    states = (state, "succeeded", state, state)
    slots = interfaces.run(record_slots(services.store, job.id, services.clock.now_us(), *states))

    assert cli("--config", "everbell.toml", "why", "export", "--at", iso(slots[-1])) == 0
    [command] = re.findall(r"everbell ([^`\n]*failed retry[^`\n]*)", cli.out)

    assert cli(*shlex.split(command), "--yes") == 0
    assert sorted(sent(interfaces)[2]) == slots[2:]
    assert "--config" in command


def test_a_command_without_backticks_keeps_its_time():
    hint = "to continue: everbell failed retry --since 2026-03-01T02:00:00+00:00"

    assert with_short_times(hint, "Asia/Tokyo") == hint


def test_the_pointer_to_slots_does_not_extend_at_most_once_to_them(cli):
    assert cli("failed", "retry", "--include", "at_most_once", "--yes") == 0

    assert "`everbell failed retry --include scheduled`" in cli.err
