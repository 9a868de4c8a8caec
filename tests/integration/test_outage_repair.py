"""After an outage, each owed period arrives once or is named as left out. Nothing else runs."""

import asyncio
from pprint import pformat

import pytest

from everbell.stores.postgres import PostgresStore
from everbell.stores.sqlite import SqliteStore
from support.effort import EFFORT, deep_except
from support.outages.checker import Checker
from support.outages.installation import BlockingStore, OutageInstallation
from support.outages.story import Job, OutageStory, random_story

pytestmark = pytest.mark.system

RETRY = "everbell failed retry --include scheduled"
FIRST_RICH_SEED = 9
"""Servers are slow, so they begin with a story that has most kinds of job and outage."""


@pytest.fixture
def sqlite():
    store = SqliteStore.in_memory()
    yield store
    asyncio.run(store.close())


def type_twice(installation, checker, command):
    """Type a command as two people would, check its calls, and return what it left out."""
    left_out = installation.type(command)
    installation.type(command)
    calls = installation.take_calls()
    print(command, pformat(left_out), pformat(calls), sep="\n")
    checker.check_calls(calls, names_one_slot="--until" in command)
    return left_out


def check_earlier_slots(installation, checker, story):
    """Each undone slot of a command or function is named, and the named command runs it once."""
    named = installation.earlier(f"{RETRY} --since {installation.time_of(0)}")
    for job in story.jobs:
        if job.kind == "http":
            continue
        if undone := checker.undone(job):
            assert named[job.name].amount == len(undone)
            checker.request_earlier(job)
            type_twice(installation, checker, named[job.name].command)
            assert checker.undone(job) == []
        else:
            assert job.name not in named


def check_repair(store, story):
    with OutageInstallation(store, story) as installation:
        installation.play()
        calls = installation.take_calls()
        print(story, pformat(calls), *installation.alerts, sep="\n")
        checker = Checker(story, calls)

        advice = installation.advice()
        assert all("--since" in command for command in advice)
        left_out = []
        for command in advice:
            left_out += type_twice(installation, checker, command)
        for work in filter(checker.is_reported, sorted(checker.owed())):
            assert checker.is_excused(work, left_out), f"the advice forgets {work}"

        everything = f"{RETRY} --include never_ran"
        left_out = type_twice(installation, checker, everything)
        assert all(slots.reason != "never_ran" for slots in left_out)
        for work in sorted(checker.owed()):
            assert checker.is_excused(work, left_out), f"{work} is still owed"
        check_earlier_slots(installation, checker, story)

        for command in advice:  # someone reads the alerts later
            installation.type(command)
        checker.check_calls(installation.take_calls())


@pytest.mark.parametrize("seed", deep_except([1, 3, 5, 7], among=range(8 * EFFORT)))
def test_on_sqlite(sqlite, seed):
    check_repair(sqlite, random_story(seed))


@pytest.mark.parametrize("seed", range(FIRST_RICH_SEED, FIRST_RICH_SEED + EFFORT))
def test_on_postgresql(postgres_server, seed):
    url = postgres_server.url(postgres_server.migrated_database())
    with BlockingStore.open(PostgresStore.open(url, connections=1)) as store:
        check_repair(store, random_story(seed))


@pytest.mark.parametrize("seed", range(FIRST_RICH_SEED, FIRST_RICH_SEED + EFFORT))
def test_on_rqlite(rqlite_cluster, seed):
    rqlite_cluster.empty()
    with BlockingStore.open(rqlite_cluster.open_store()) as store:
        check_repair(store, random_story(seed))


def test_a_slot_is_left_out_with_a_need_that_would_be_replaced(sqlite):
    jobs = [
        Job("extract", has_template=True, overlap="replace"),
        Job("publish", has_template=True, needs=("extract",)),
    ]
    check_repair(sqlite, OutageStory(jobs, broken={"extract": {1, 2}}))


def test_the_repair_of_held_slots_covers_those_that_an_edit_skipped(sqlite):
    jobs = [Job("export", has_template=True)]
    check_repair(sqlite, OutageStory(jobs, held={"export": range(1, 5)}, edited={"export": 5}))


def test_a_slot_waits_for_a_missed_need_that_a_catch_up_stood_in_for(sqlite):
    jobs = [
        Job("extract", has_template=True),
        Job("publish", has_template=True, needs=("extract",)),
    ]
    check_repair(sqlite, OutageStory(jobs, down=range(1, 4)))


def test_one_command_repairs_a_catch_up_against_a_broken_receiver(sqlite):
    jobs = [
        Job("export", has_template=True, misfire="all"),
        Job("mail", follows="export"),
        Job("extract", misfire="all"),
        Job("publish", has_template=True, misfire="all", needs=("extract",)),
        Job("sync"),
        Job("cleanup"),
        Job("invoice", step=5),
        Job("charge", delivery="at_most_once"),
    ]
    story = OutageStory(jobs, down=range(4, 6), broken={job.name: {6} for job in jobs})
    with OutageInstallation(sqlite, story) as installation:
        installation.play()
        installation.take_calls()
        for_all_jobs = [command for command in installation.advice() if "--job" not in command]

        left_out = installation.type(for_all_jobs[0])
        calls = installation.take_calls()

    arrived = {job.name: [call.slot for call in calls if call.caller == job.name] for job in jobs}
    assert arrived == {
        "export": [4, 5, 6],
        "mail": [4, 5, 6],
        "extract": [4, 5, 6],
        "publish": [4, 5, 6],
        "sync": [6],
        "cleanup": [6],
        "invoice": [5],
        "charge": [],
    }
    assert [(slots.caller, slots.reason) for slots in left_out] == [("charge", "at_most_once")]
