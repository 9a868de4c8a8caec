"""Every view gives the number of undone slots that `failed list --include scheduled` shows."""

import asyncio
import json
import random
import re

import pytest

from everbell.cli.api import Api
from everbell.usecases.health import status
from everbell.usecases.runs.owed import counts
from support.interfaces import Interfaces
from support.owing import OWES_EACH, record_slots

SCHEDULED = ("--include", "scheduled")


@pytest.fixture
def ways(ready, monkeypatch):
    monkeypatch.setattr(counts, "PAGE", 2)
    monkeypatch.setattr(counts, "SEARCHED", 1)
    # The speed of the machine must not decide whether a view has its count.
    recent_count = counts.recent_count
    monkeypatch.setattr(
        counts, "recent_count", lambda services, actor, *_: recent_count(services, actor, 60)
    )
    monkeypatch.setattr("everbell.usecases.recent.WAIT_S", 60)
    with Interfaces(ready, ()) as opened:
        yield opened


def add_job(ways, name, *states, **fields):
    body = {"name": name, "action": {"kind": "command", "argv": ["true"]}, **OWES_EACH, **fields}
    job_id = ways.api("POST", "/jobs", body).data["id"]
    ways.run(record_slots(ways.services.store, job_id, ways.services.clock.now_us(), *states))
    ways.api("POST", f"/jobs/{job_id}/resolve", {})  # these successes reset no failures


def number_in(text):
    return sum(map(int, re.findall(r"(\d+) scheduled runs? (?:is|are) not done", text)))


def assert_views_agree(cli, ways, names):
    def printed(*words):
        cli(*words)
        return cli.out

    listed = json.loads(printed("failed", "list", *SCHEDULED, "--json"))["data"]
    expected = sum(work["state"] == "failed" for work in listed)
    overview = ways.open("").text
    shown = {
        "status": number_in(printed("status")),
        "doctor": number_in(printed("doctor")),
        "why": sum(number_in(printed("why", name)) for name in names),
        "overview": number_in(overview),
        "API status": ways.api("GET", "/status").data["undone_slots"]["failed"],
        "API doctor": number_in(ways.api("GET", "/doctor").text),
    }
    assert shown == dict.fromkeys(shown, expected)
    assert ("jobs are fine" in overview) == (expected == 0)
    return expected


@pytest.mark.parametrize("seed", range(2))
def test_all_views_give_the_number_of_the_list(ready, ways, seed):
    chance = random.Random(seed)
    names = ("a", "b", "c")
    for name in names:
        states = chance.choices(("failed", "missed", "succeeded"), k=chance.randrange(7))
        add_job(ways, name, "failed", *states, "succeeded")

    for name, verb in zip(names, ("retry", "dismiss", "dismiss"), strict=True):
        assert assert_views_agree(ready, ways, names) > 0
        also = ("--include", "never_ran") if verb == "retry" else ()
        assert ready("failed", verb, *SCHEDULED, *also, "--job", name, "--yes") == 0

    assert assert_views_agree(ready, ways, names) == 0


def test_a_cut_count_does_not_say_that_all_is_fine(ways, monkeypatch):
    monkeypatch.setattr(counts, "JOBS_MAX", 2)
    add_job(ways, "a", "succeeded")
    add_job(ways, "b", "succeeded")
    add_job(ways, "c", "failed", "succeeded")

    overview = ways.open("").text

    assert "jobs are fine" not in overview
    assert "too many scheduled runs to check them all" in overview


def test_one_time_jobs_use_up_no_bound(ways, monkeypatch):
    monkeypatch.setattr(counts, "JOBS_MAX", 1)
    for name in "abcde":
        add_job(ways, name, schedule="@at 2099-01-01T00:00:00Z")

    assert "jobs are fine" in ways.open("").text


def test_status_does_not_wait_for_a_slow_count(ready, monkeypatch):
    monkeypatch.setattr(status, "COUNT_WAIT_S", 0.01)
    monkeypatch.setattr(counts, "_count_projects", lambda *_: asyncio.Event().wait())

    assert ready("status") == 0

    assert "weren't counted" in ready.out
    assert "warning" not in ready.err


def test_status_says_nothing_if_the_server_is_too_old_to_count(ready, monkeypatch):
    call = Api.call

    def older_call(api, operation, *args, **options):
        answer = call(api, operation, *args, **options)
        if operation == "status_get":
            del answer["data"]["undone_slots"]
        return answer

    monkeypatch.setattr(Api, "call", older_call)

    assert ready("status") == 0
    assert "scheduled run" not in ready.out


def test_status_gives_the_age_of_a_hold(ready):
    assert ready("hold", "all") == 0

    assert ready("status") == 0

    assert "hold 1 pauses all jobs (under a minute old)" in ready.out
