"""No text or number in a result keeps it, or the others of its batch, from being stored."""

from __future__ import annotations

import math
from typing import Any, get_args, get_type_hints

import pytest
from msgspec.structs import replace

from everbell.domain.errors import ContentRefused
from everbell.domain.run import NewRun, Run, RunKey
from everbell.engine.results.result_writer import (
    REFUSED_TEXT,
    TEXT_MAX,
    ResultWriter,
    storable_result,
)
from everbell.ports.store import Finish, RunFilter, Store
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
PATHS: dict[str, dict[str, Any]] = {
    "end": {},
    "retry": {"next_due_us": NOW + SEC},
    "unstarted": {"started_us": None},
    "listed": {"listing": "yes", "failures": "count"},
}
"""Each store has other statements for these kinds of results."""


def odd_changes(record: type) -> list[dict[str, Any]]:
    """Return changes that give each text and number of a record each odd value, several at once."""
    types = {name: get_args(hint) or (hint,) for name, hint in get_type_hints(record).items()}
    texts = [name for name, kinds in types.items() if str in kinds]
    numbers = [name for name, kinds in types.items() if int in kinds]
    changes = [dict.fromkeys(texts, text) for text in ODD_TEXTS]
    for number in (*ODD_NUMBERS, *NOT_FINITE):
        changes += [{name: number} for name in numbers]
    return changes


async def claimed_runs(store: Store, count: int) -> list[Run]:
    """Claim many slots of a new job."""
    job = await add_job(store, overlap="allow")
    claims = tuple(claim(NOW + number) for number in range(count))
    [answer] = await store.decide("n1", [decision(job, claims=claims)], NOW)
    return list(answer.runs)


class ResultsContract:
    """``finish``, together with the engine's cleaning and its handling of refusals."""

    @pytest.mark.parametrize("path", PATHS)
    async def test_any_text_and_number_of_a_result_is_stored(self, store: Store, path: str) -> None:
        changes = odd_changes(Finish)
        runs = await claimed_runs(store, len(changes))
        finishes = [
            storable_result(end(run, state="failed", **PATHS[path] | change))
            for run, change in zip(runs, changes, strict=True)
        ]
        answers = await store.finish(finishes, NOW)
        stored = {run.key: run for run in await store.list_runs(RunFilter(), len(runs))}
        for finish, answer in zip(finishes, answers, strict=True):
            run = stored[finish.run.key]
            assert answer.run == run
            if finish.next_due_us is None:
                assert run.error == finish.error
                assert run.reason == finish.reason
                assert run.code == finish.code
            else:
                assert run.attempt == 2
                assert run.due_us == finish.next_due_us
        assert await store.sum_runs(RunFilter()) or path == "retry", "no sum overflows"

    async def test_any_text_and_time_of_a_follower_is_stored(self, store: Store) -> None:
        follower = new_run(await add_job(store, "follower"), trigger="chain")
        # A follower's other fields are ids, which come from the database.
        changes = [
            {name: value for name, value in change.items() if name in {"reason", "input", "due_us"}}
            for change in odd_changes(NewRun)
        ]
        then = tuple(
            replace(follower, key=RunKey(NOW, follower.key.job_id, f"1-{number}"), **change)
            for number, change in enumerate(changes)
            if change
        )
        [run] = await claimed_runs(store, 1)
        finish = storable_result(end(run, then=then))
        await store.finish([finish], NOW)
        for new in finish.then:
            stored = await store.get_run(new.key)
            assert stored.reason == new.reason
            assert stored.due_us == new.due_us

    @pytest.mark.parametrize("path", PATHS)
    async def test_a_refused_result_loses_only_its_texts(self, store: Store, path: str) -> None:
        follower = new_run(await add_job(store, "follower"), trigger="chain")
        runs = await claimed_runs(store, 5)
        finishes = [end(run, state="failed", code=3, error="as usual") for run in runs]
        then = (follower,) if path == "listed" else ()
        # Not cleaned, so that the database does refuse it.
        refused = replace(finishes[3], error="\udce9", reason="expect: \udce9", then=then)
        finishes[3] = replace(refused, **PATHS[path])
        with pytest.raises(ContentRefused):
            await store.finish(finishes, NOW)

        answers = await ResultWriter(store).finish(finishes, NOW)

        stored = [await store.get_run(run.key) for run in runs]
        assert [answer.run for answer in answers] == stored
        noted = stored.pop(3)
        assert {(run.state, run.error) for run in stored} == {("failed", "as usual")}
        if path == "retry":
            assert noted.state == "claimed"
            assert noted.attempt == 2
            assert noted.due_us == NOW + SEC
            assert [attempt.error for attempt in await store.attempts(noted.key)] == [REFUSED_TEXT]
        else:
            assert noted.state == "failed"
            assert noted.code == 3
            assert noted.reason == "expect"
            assert noted.error == REFUSED_TEXT
        if then:
            assert (await store.get_run(follower.key)).state == "queued"
