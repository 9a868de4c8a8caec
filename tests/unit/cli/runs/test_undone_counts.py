"""Every view gives the number of undone slots that `failed list --include scheduled` shows."""

import asyncio
import json
import random
import re

import pytest

from everbell.cli.api import Api
from everbell.usecases.health import status
from everbell.usecases.runs.owed import counts
from support.callers.interfaces import Interfaces
from support.databases.owing import OWES_EACH, record_slots

SCHEDULED = ("--include", "scheduled")


@pytest.fixture
def interfaces(cli, monkeypatch, wait_for_results):
    monkeypatch.setattr(counts, "PAGE", 2)
    monkeypatch.setattr(counts, "SEARCHED", 1)
    # The speed of the machine must not decide whether a view has its count.
    recent_count = counts.recent_count
    monkeypatch.setattr(
        counts, "recent_count", lambda services, actor, *_: recent_count(services, actor, 60)
    )
    with Interfaces(cli, ()) as opened:
        yield opened


def add_job(interfaces, name, *states, **fields):
    body = {"name": name, "action": {"kind": "command", "argv": ["true"]}, **OWES_EACH, **fields}
    job_id = interfaces.api("POST", "/jobs", body).data["id"]
    interfaces.run(
        record_slots(interfaces.services.store, job_id, interfaces.services.clock.now_us(), *states)
    )
    interfaces.api("POST", f"/jobs/{job_id}/resolve", {})  # these successes reset no failures


def number_in(text):
    return sum(map(int, re.findall(r"(\d+) scheduled runs? (?:is|are) not done", text)))


def assert_views_agree(cli, interfaces, names):
    def printed(*words):
        cli(*words)
        return cli.out

    listed = json.loads(printed("failed", "list", *SCHEDULED, "--json"))["data"]
    expected = sum(work["state"] == "failed" for work in listed)
    overview = interfaces.open("").text
    shown = {
        "status": number_in(printed("status")),
        "doctor": number_in(printed("doctor")),
        "why": sum(number_in(printed("why", name)) for name in names),
        "overview": number_in(overview),
        "API status": interfaces.api("GET", "/status").data["undone_slots"]["failed"],
        "API doctor": number_in(interfaces.api("GET", "/doctor").text),
    }
    assert shown == dict.fromkeys(shown, expected)
    assert ("jobs are fine" in overview) == (expected == 0)
    return expected


@pytest.mark.parametrize("seed", range(2))
def test_all_views_give_the_number_of_the_list(cli, interfaces, seed):
    chance = random.Random(seed)
    names = ("a", "b", "c")
    for name in names:
        states = chance.choices(("failed", "missed", "succeeded"), k=chance.randrange(7))
        add_job(interfaces, name, "failed", *states, "succeeded")

    for name, verb in zip(names, ("retry", "dismiss", "dismiss"), strict=True):
        assert assert_views_agree(cli, interfaces, names) > 0
        also = ("--include", "never_ran") if verb == "retry" else ()
        assert cli("failed", verb, *SCHEDULED, *also, "--job", name, "--yes") == 0

    assert assert_views_agree(cli, interfaces, names) == 0


def test_a_cut_count_does_not_say_that_all_is_fine(interfaces, monkeypatch):
    monkeypatch.setattr(counts, "JOBS_MAX", 2)
    add_job(interfaces, "a", "succeeded")
    add_job(interfaces, "b", "succeeded")
    add_job(interfaces, "c", "failed", "succeeded")

    overview = interfaces.open("").text

    assert "jobs are fine" not in overview
    assert "too many scheduled runs to check them all" in overview


def test_one_time_jobs_use_up_no_bound(interfaces, monkeypatch):
    monkeypatch.setattr(counts, "JOBS_MAX", 1)
    for name in "abcde":
        add_job(interfaces, name, schedule="@at 2099-01-01T00:00:00Z")

    assert "jobs are fine" in interfaces.open("").text


def test_status_does_not_wait_for_a_slow_count(cli, monkeypatch):
    monkeypatch.setattr(status, "COUNT_WAIT_S", 0.01)
    monkeypatch.setattr(counts, "_count_projects", lambda *_: asyncio.Event().wait())

    assert cli("status") == 0

    assert "weren't counted" in cli.out
    assert "warning" not in cli.err


def test_status_says_nothing_if_the_server_is_too_old_to_count(cli, monkeypatch):
    call = Api.call

    def older_call(api, operation, *args, **options):
        answer = call(api, operation, *args, **options)
        if operation == "status_get":
            del answer["data"]["undone_slots"]
        return answer

    monkeypatch.setattr(Api, "call", older_call)

    assert cli("status") == 0
    assert "scheduled run" not in cli.out


def test_status_gives_the_age_of_a_hold(cli):
    assert cli("hold", "all") == 0

    assert cli("status") == 0

    assert "hold 1 pauses all jobs (under a minute old)" in cli.out
