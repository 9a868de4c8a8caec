"""No text or number in a result keeps it, or the others of its batch, from being stored.

The engine cleans each result with ``storable_result``. If the database still refuses a batch,
``ResultWriter`` stores it without the texts of the refused result. A *follower* is a run that is
queued together with a result. A database is slow to set up, so one batch has all odd values.
"""

import math
from typing import get_args, get_type_hints

import pytest
from msgspec.structs import replace

from everbell.domain.errors import ContentRefused
from everbell.domain.run import NewRun
from everbell.engine.results.result_writer import (
    REFUSED_TEXT,
    TEXT_MAX,
    ResultWriter,
    storable_result,
)
from everbell.ports.store import Finish, RunFilter
from support.contracts.making import NOW, SEC, add_job, claim, decision, end, new_run

ODD_TEXTS = (
    "caf\udce9",
    "\ud83d",
    "a\0b",
    "\0\udcff" * TEXT_MAX,
    "\U0001f514\uffff\u2028\x1b\r\n",
    "\\\"'{},\\u0000",
    "x'00'",
    "NULL",
)
ODD_NUMBERS = (-1, True, 1.5, 2**31, 2**63 - 1, 2**63, -(2**63) - 1, 10**400)
NOT_FINITE = (math.nan, math.inf, -math.inf)

# Each store has different statements for these kinds of results.
ENDS = {}
RETRIES = {"next_due_us": NOW + SEC}
NEVER_STARTED = {"started_us": None}
IS_LISTED_AS_FAILED = {"listing": "yes", "failures": "count"}


def fields_of_type(kind, record=Finish):
    """Return the names of a record's fields of a type, so that a new field is tested too."""
    hints = get_type_hints(record)
    return [name for name, hint in hints.items() if kind in (get_args(hint) or (hint,))]


def odd_changes(text_fields, number_fields):
    """Return changes that give all text fields an odd text, or one number field an odd number."""
    changes = [dict.fromkeys(text_fields, text) for text in ODD_TEXTS]
    for number in (*ODD_NUMBERS, *NOT_FINITE):
        changes += [{name: number} for name in number_fields]
    return changes


async def claimed_runs(store, count):
    """Claim many slots of a new job."""
    job = await add_job(store, overlap="allow")
    claims = tuple(claim(NOW + number) for number in range(count))
    [answer] = await store.decide("n1", [decision(job, claims=claims)], NOW)
    return list(answer.runs)


def assert_run_matches_result(run, result, case):
    """A result either ends its run, or schedules the second attempt."""
    if result.next_due_us is None:
        assert run.error == result.error, case
        assert run.reason == result.reason, case
        assert run.code == result.code, case
    else:
        assert run.attempt == 2, case
        assert run.due_us == result.next_due_us, case


async def store_odd_results(store, kind):
    """Store a cleaned failure for each odd value, and compare each with its stored run."""
    changes = odd_changes(fields_of_type(str), fields_of_type(int))
    runs = await claimed_runs(store, len(changes))
    results = [
        storable_result(end(run, state="failed", **kind | change))
        for run, change in zip(runs, changes, strict=True)
    ]

    answers = await store.finish(results, NOW)

    stored = {run.key: run for run in await store.list_runs(RunFilter(), limit=len(runs))}
    for change, result, answer in zip(changes, results, answers, strict=True):
        case = f"with {change!a:.120}"
        run = stored[result.run.key]
        assert answer.run == run, case
        assert_run_matches_result(run, result, case)


async def write_batch_with_refused_result(store, **fields):
    """Write five failures, of which the database refuses the fourth, and return that one's run.

    This also checks that the other four are stored unchanged.
    """
    runs = await claimed_runs(store, 5)
    results = [end(run, state="failed", code=3, error="as usual") for run in runs]
    # These texts aren't cleaned, so that the database does refuse them.
    results[3] = replace(results[3], error="\udce9", reason="expect: \udce9", **fields)
    with pytest.raises(ContentRefused):
        await store.finish(results, NOW)

    answers = await ResultWriter(store).finish(results, NOW)

    stored = [await store.get_run(run.key) for run in runs]
    assert [answer.run for answer in answers] == stored
    refused = stored.pop(3)
    assert {run.state for run in stored} == {"failed"}
    assert {run.error for run in stored} == {"as usual"}
    return refused


class ResultsContract:
    """``finish``, together with the engine's cleaning and its handling of refusals."""

    @pytest.mark.parametrize(
        "kind", [ENDS, NEVER_STARTED, IS_LISTED_AS_FAILED], ids=["end", "unstarted", "listed"]
    )
    async def test_any_text_and_number_of_a_result_is_stored(self, store, kind):
        await store_odd_results(store, kind)

        assert await store.sum_runs(RunFilter()), "no sum overflows"

    async def test_any_text_and_number_of_a_retried_attempt_is_stored(self, store):
        await store_odd_results(store, RETRIES)

        await store.sum_runs(RunFilter())  # raises if a sum overflows

    async def test_any_text_and_time_of_a_follower_is_stored(self, store):
        job = await add_job(store, "follower")
        # A follower's other fields are ids, which come from the database.
        ids = {"project_id", "version", "parent", "period_version", "retried_trigger_id"}
        text_fields = [name for name in fields_of_type(str, NewRun) if name not in ids]
        number_fields = [name for name in fields_of_type(int, NewRun) if name not in ids]
        number_fields.remove("replaces_until_us")  # it isn't stored
        assert text_fields == ["reason", "input"]
        assert number_fields == ["due_us"]
        changes = odd_changes(text_fields, number_fields)
        followers = tuple(
            replace(new_run(job, f"1-{number}", trigger="chain"), **change)
            for number, change in enumerate(changes)
        )
        [run] = await claimed_runs(store, 1)
        result = storable_result(end(run, then=followers))

        await store.finish([result], NOW)

        for change, cleaned in zip(changes, result.then, strict=True):
            case = f"with {change!a:.120}"
            stored = await store.get_run(cleaned.key)
            assert stored.reason == cleaned.reason, case
            assert stored.due_us == cleaned.due_us, case

    @pytest.mark.parametrize("kind", [ENDS, NEVER_STARTED], ids=["end", "unstarted"])
    async def test_a_refused_result_loses_only_its_texts(self, store, kind):
        run = await write_batch_with_refused_result(store, **kind)

        assert run.state == "failed"
        assert run.code == 3
        assert run.reason == "expect"
        assert run.error == REFUSED_TEXT

    async def test_a_refused_result_that_is_listed_still_queues_its_follower(self, store):
        follower = new_run(await add_job(store, "follower"), trigger="chain")

        run = await write_batch_with_refused_result(store, then=(follower,), **IS_LISTED_AS_FAILED)

        assert run.state == "failed"
        assert run.code == 3
        assert run.reason == "expect"
        assert run.error == REFUSED_TEXT
        assert (await store.get_run(follower.key)).state == "queued"

    async def test_a_refused_result_still_schedules_its_retry(self, store):
        run = await write_batch_with_refused_result(store, **RETRIES)

        assert run.state == "claimed"
        assert run.attempt == 2
        assert run.due_us == NOW + SEC
        [first_attempt] = await store.attempts(run.key)
        assert first_attempt.error == REFUSED_TEXT
