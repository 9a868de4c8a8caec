"""The frequent operations on runs: each stores a whole batch with one request.

A *batch* is one transaction. It has a row with a unique id in the table ``batches``, so it is
stored only once, even if it is sent again. That row also keeps the answer: the last fencing
``token`` before the batch, the items that were ``refused`` and why, and the claims that were
``lost`` because their slot already had a row.

The statements of a batch share their values, which are JSON lists. An item's ``place`` is its
position in its list. The first statement *judges* all items, by the conditions that
``stores.sqlite`` checks one by one. The other statements leave out the items that it refused.
``stores.sqlite.claims`` explains decisions, marks and cursors, and ``replay`` explains guards.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from typing import Any

import apsw
import msgspec
from msgspec.structs import replace

from everbell.domain.ledger.decision import Decision, claimed
from everbell.domain.records import Node
from everbell.domain.run import Run, RunKey
from everbell.ports.store import Decided, Finish, Finished, HeartbeatReply, Marked
from everbell.stores import conditions, limits, rows
from everbell.stores.failed_work import failures_json, failures_of, listed_marks
from everbell.stores.rqlite.client import Client, Result, statement
from everbell.stores.rqlite.replay import GUARD, SENT_BEFORE
from everbell.stores.sqlite import cluster, ledger, marks
from everbell.stores.sqlite.claims import BLOCKED, DONE, OVERLAPS, STALE
from everbell.stores.sqlite.due_jobs import MATCHES_LABELS, optional_json
from everbell.stores.sqlite.failures import listing_statement

_NAME = re.compile(r":([a-z_]+)")
_ACTIVE = f"state IN {rows.ACTIVE_STATES}"


def _table(name: str, columns: str) -> str:
    """Return a subquery that reads the parameter ``name``, a JSON list of lists, as a table."""
    fields = ", ".join(f"value ->> {at} AS {column}" for at, column in enumerate(columns.split()))
    return f"(SELECT {fields} FROM json_each(:{name}))"


class Changed(Exception):
    """A guard failed, so nothing was stored."""


async def store(
    client: Client, texts: Sequence[str], values: dict[str, Any], *reads: str
) -> list[Result]:
    """Execute the statements ``texts`` with named values in one transaction, at most once.

    Return the results of the queries ``reads``, which run after the statements.
    Raises Changed, StoreUnavailable, StoreUnknownOutcome.
    """
    values = values | {"batch": client.new_id()}
    texts = ("INSERT INTO batches (id, token) SELECT :batch, token FROM fence", *texts)
    # The statements are sent as one text, so that long values are sent only once. rqlite's driver
    # counts the parameter names of each statement and expects that many values in total, so unused
    # values are added as padding.
    count = sum(len(set(_NAME.findall(text))) for text in texts)
    padding = {f"unused{number}": None for number in range(count)}
    queries = [[text, {name: values[name] for name in _NAME.findall(text)}] for text in reads]
    results = await client.transact([["; ".join(texts), values | padding], *queries])
    error = results[-1].error
    if not error:
        return results[1:]
    if SENT_BEFORE in error:
        return await client.query(queries, level="strong")
    if "constraint failed: guard" in error:
        raise Changed
    raise apsw.SQLError(error)


_ANSWER = "SELECT token + 1, refused, lost FROM batches WHERE id = :batch"
_REFUSE = "UPDATE batches SET refused = ({}) WHERE id = :batch"
_ALLOWED = (
    "{} NOT IN (SELECT CAST(key AS INTEGER) FROM batches CROSS JOIN json_each(refused)"
    " WHERE batches.id = :batch)"
)
# The fencing token of an item; format it with the place of the item.
_NUMBER = "(SELECT token + 1 FROM batches WHERE id = :batch) + {}"
_USE_TOKENS = "UPDATE fence SET token = token + :count"


def _json(items: Sequence[Any]) -> str:
    return msgspec.json.encode(items).decode()


def _refused(text: str) -> dict[int, str]:
    """Return why items of a batch were refused, by position."""
    return msgspec.json.decode(text, type=dict[int, str])


# --- decide --------------------------------------------------------------------------------------

# `next` is the new cursor, and `ranged` is the end of the last range of slots among the marks.
# In claims and marks, `decision` is the place of their decision. `most` is `Claim.max_active`, and
# `is_new` is false if a mark or an earlier claim of the same decision has the slot.
_DECISIONS = _table("decisions", "place job version cursor next quarantine ranged")
_CLAIMS = _table("claims", "place decision job slot cause due most is_new project version")
_MARKS = _table(
    "marks",
    "decision job slot state cause reason finished until count project version due waited_for",
)
_JUDGE_DECISIONS = _REFUSE.format(
    # Claims above the limit of simultaneous runs; slots that already have a row don't count.
    "WITH full AS (SELECT decision FROM (SELECT *, row_number() OVER (PARTITION BY decision"
    f" ORDER BY place) AS number FROM {_CLAIMS} c WHERE is_new AND NOT EXISTS (SELECT 1 FROM runs r"
    " WHERE r.slot_us = c.slot AND r.job_id = c.job AND r.trigger_id = '')) c WHERE most <"
    f" number + (SELECT count(*) FROM runs r WHERE r.job_id = c.job AND r.{_ACTIVE})),"
    # Ranges that contain rows.
    f" met AS (SELECT decision FROM {_MARKS} m WHERE until IS NOT NULL AND EXISTS (SELECT 1"
    " FROM runs r WHERE r.job_id = m.job AND r.slot_us BETWEEN m.slot AND m.until"
    " AND r.trigger_id = '')),"
    # Without MATERIALIZED, SQLite would check a refused decision twice.
    " judged AS MATERIALIZED"
    " (SELECT place, CASE WHEN EXISTS (SELECT 1 FROM holds WHERE scope = 'all')"
    " OR NOT EXISTS (SELECT 1 FROM jobs j WHERE j.id = d.job AND j.version = d.version"
    " AND j.next_slot_us = d.cursor AND j.enabled = 1 AND j.parked = '' AND j.quarantined = ''"
    " AND j.held = 0) THEN 'stale' WHEN quarantine <> '' THEN 'done'"
    " WHEN place IN (SELECT decision FROM full) THEN 'blocked'"
    f" WHEN place IN (SELECT decision FROM met) THEN 'overlaps' END AS what FROM {_DECISIONS} d)"
    " SELECT json_group_object(place, what) FROM judged WHERE what IS NOT NULL"
)
_QUARANTINE = (
    f"UPDATE jobs SET quarantined = d.quarantine, updated_us = :now FROM {_DECISIONS} d"
    " WHERE jobs.id = d.job AND d.quarantine <> '' AND d.place IN (SELECT CAST(key AS INTEGER)"
    " FROM batches CROSS JOIN json_each(refused) WHERE batches.id = :batch AND value = 'done')"
)
_MARK = (
    "INSERT INTO runs (slot_us, job_id, trigger_id, project_id, version, state, cause, reason,"
    " due_us, finished_us, until_us, slots, waited_for) SELECT slot, job, '', project, version,"
    f" state, cause, reason, due, finished, until, count, waited_for FROM {_MARKS}"
    f" WHERE {_ALLOWED.format('decision')} ON CONFLICT DO NOTHING"
)
_CLAIM = (
    "INSERT INTO runs (slot_us, job_id, trigger_id, project_id, version, state, cause, token, node,"
    f" due_us, claimed_us) SELECT slot, job, '', project, version, 'claimed', cause,"
    f" {_NUMBER.format('place')}, :node, due, :now FROM {_CLAIMS}"
    f" WHERE {_ALLOWED.format('decision')} ON CONFLICT DO NOTHING"
)
_MOVE = (
    "UPDATE jobs SET next_slot_us = d.next, ranged_until_us = max(ranged_until_us, d.ranged)"
    f" FROM {_DECISIONS} d WHERE jobs.id = d.job AND {_ALLOWED.format('d.place')}"
)
_LOST = (
    f"UPDATE batches SET lost = (SELECT json_group_array(place) FROM {_CLAIMS} c LEFT JOIN runs r"
    " ON r.slot_us = c.slot AND r.job_id = c.job AND r.trigger_id = ''"
    f" WHERE r.token IS NOT {_NUMBER.format('c.place')}) WHERE id = :batch"
)
_LIST_MARKS = listing_statement(":listed", renews=False)
_REFUSED = {"stale": STALE, "blocked": BLOCKED, "overlaps": OVERLAPS, "done": DONE}


async def decide(
    client: Client, node: str, decisions: Sequence[Decision], now_us: int
) -> list[Decided]:
    """See RunStore.decide."""
    claims: list[tuple[Any, ...]] = []
    decided: list[tuple[Any, ...]] = []
    decision_rows: list[tuple[Any, ...]] = []
    for place, decision in enumerate(decisions):
        taken = {mark.slot_us for mark in decision.marks}
        ranged = max((mark.until_us or 0 for mark in decision.marks), default=0)
        numbers = (decision.job_id, decision.version, decision.cursor_us, decision.next_slot_us)
        decision_rows.append((place, *numbers, decision.quarantine, ranged))
        for mark in decision.marks:
            what = (mark.slot_us, mark.state, mark.trigger, mark.reason)
            ended_us = None if mark.state == "queued" else now_us
            rest = (
                decision.project_id,
                decision.version,
                mark.due_us or mark.slot_us,
                mark.waited_for,
            )
            decided.append(
                (place, decision.job_id, *what, ended_us, mark.until_us, mark.count, *rest)
            )
        for claim in decision.claims:
            when = (claim.slot_us, claim.trigger, claim.due_us, claim.max_active)
            new = claim.slot_us not in taken
            taken.add(claim.slot_us)
            number = len(claims)
            claims.append(
                (number, place, decision.job_id, *when, new, decision.project_id, decision.version)
            )
    texts = [_JUDGE_DECISIONS]
    texts += [_QUARANTINE] if any(decision.quarantine for decision in decisions) else []
    texts += [_MARK] if decided else []
    texts += [_CLAIM, _USE_TOKENS, _LOST] if claims else []
    lists = {"decisions": _json(decision_rows), "claims": _json(claims), "marks": _json(decided)}
    values = lists | {"node": node, "now": now_us, "count": len(claims)}
    texts.append(_MOVE)
    if listed := listed_marks(decisions):
        texts.append(_LIST_MARKS)
        values["listed"] = failures_json(listed)
    [answer] = await store(client, texts, values, _ANSWER)
    [(token, refusals, lost)] = answer.rows()
    refused = _refused(refusals)
    not_won = set(msgspec.json.decode(lost, type=list[int]))
    answers: list[Decided] = []
    number = token
    for place, decision in enumerate(decisions):
        runs = [
            claimed(decision, claim, node, now_us, number + at)
            for at, claim in enumerate(decision.claims)
        ]
        number += len(decision.claims)
        if place in refused:
            answers.append(_REFUSED[refused[place]])
        else:
            won = tuple(run for run in runs if run.token - token not in not_won)
            answers.append(Decided(outcome="done", runs=won))
    return answers


# --- take_queued ---------------------------------------------------------------------------------

_CHOSEN = _table("chosen", "place slot job trigger")
_TAKE = (
    "UPDATE runs SET state = 'claimed', node = :node, claimed_us = :now,"
    f" token = {_NUMBER.format('c.place')}, version = (SELECT version FROM jobs WHERE id = job_id)"
    f" FROM {_CHOSEN} c WHERE slot_us = c.slot AND job_id = c.job AND trigger_id = c.trigger"
    " AND state = 'queued' AND EXISTS (SELECT 1 FROM jobs WHERE id = job_id"
    f" AND {conditions.TAKEABLE} AND {MATCHES_LABELS})"
)
_ALL_TAKEN = GUARD + "changes() <> :count"
_JOB_LIMIT = (
    f"{GUARD}EXISTS (SELECT 1 FROM {_CHOSEN} c CROSS JOIN jobs j ON j.id = c.job WHERE"
    f" j.max_active < (SELECT count(*) FROM runs r WHERE r.job_id = j.id AND r.{_ACTIVE}"
    f" AND NOT {conditions.IS_TEST.format(job='j')}))"
)
_SHARED_LIMIT = (
    f"{GUARD}EXISTS (SELECT 1 FROM {_CHOSEN} c CROSS JOIN job_limits l ON l.job_id = c.job"
    f" WHERE {limits.MAXIMUM} < {limits.IN_USE})"
)
_TAKEN = (
    f"SELECT {rows.RUN} FROM {_CHOSEN} c CROSS JOIN runs ON slot_us = c.slot AND job_id = c.job"
    f" AND trigger_id = c.trigger WHERE token = {_NUMBER.format('c.place')} ORDER BY c.place"
)


async def take_queued(
    client: Client,
    node: str,
    now_us: int,
    chosen: Sequence[tuple[int, int, str]],
    labels: Collection[str] | None,
) -> list[Run]:
    """Claim queued runs, given by key, all or none.

    Raises Changed if other nodes have claimed some, or used the limits meanwhile.
    """
    if not chosen:
        return []
    values = {
        "chosen": _json([(place, *key) for place, key in enumerate(chosen)]),
        "node": node,
        "now": now_us,
        "count": len(chosen),
        "labels": optional_json(labels),
    }
    texts = (_TAKE, _ALL_TAKEN, _JOB_LIMIT, _SHARED_LIMIT, _USE_TOKENS)
    [result] = await store(client, texts, values, _TAKEN)
    return [rows.run(row) for row in result.rows()]


# --- mark_running --------------------------------------------------------------------------------

# Whether a run is still the active attempt that the item `e` refers to; format it with the alias of
# the run's row. In an item, `number` is the number of the attempt, and `fence` is its token.
_FENCE = (
    "{0}.slot_us = e.slot AND {0}.job_id = e.job AND {0}.trigger_id = e.trigger"
    " AND {0}.attempt = e.number AND {0}.token = e.fence AND {0}.token > 0"
    f" AND {{0}}.{_ACTIVE}"
)
_STARTS = _table("starts", "place slot job trigger number fence started")
_JUDGE = (
    "SELECT json_group_object(e.place, 'stale') FROM {} e"
    f" WHERE NOT EXISTS (SELECT 1 FROM runs WHERE {_FENCE.format('runs')}{{}})"
)
_MAY_START = f" AND EXISTS (SELECT 1 FROM jobs WHERE id = runs.job_id AND {conditions.TAKEABLE})"
_START = (
    f"UPDATE runs SET state = 'running', started_us = e.started FROM {_STARTS} e"
    f" WHERE {_FENCE.format('runs')} AND {_ALLOWED.format('e.place')}"
)


async def mark_running(
    client: Client, runs: Sequence[tuple[Run, int]], *, begins: bool
) -> list[Marked]:
    """See RunStore.mark_running."""
    starts = [
        (place, *rows.key_of(run), run.attempt, run.token, started_us)
        for place, (run, started_us) in enumerate(runs)
    ]
    judge = _REFUSE.format(_JUDGE.format(_STARTS, _MAY_START if begins else ""))
    [answer] = await store(client, (judge, _START), {"starts": _json(starts)}, _ANSWER)
    refused = _refused(answer.rows()[0][1])
    return ["stale" if place in refused else "stored" for place in range(len(runs))]


# --- finish --------------------------------------------------------------------------------------

_ENDS = _table(
    "ends",
    "place slot job trigger number fence state started finished code error reason bytes truncated"
    " failures park_after next_due node cpu memory",
)
_IS_PLAIN = " AND e.started IS NOT NULL AND runs.cancel_requested = 0"
_JUDGE_ENDS = _REFUSE.format(_JUDGE.format(_ENDS, _IS_PLAIN))
_ENDED = f"FROM {_ENDS} e WHERE {_ALLOWED.format('e.place')}"
_RESET = (
    "UPDATE jobs SET failures = 0 WHERE failures > 0"
    f" AND id IN (SELECT e.job {_ENDED} AND e.failures = 'reset')"
)
_PARKS = "jobs.parked = '' AND e.park_after > 0 AND jobs.failures + 1 >= e.park_after"
_COUNT = (
    "UPDATE jobs SET failures = jobs.failures + 1, parked = CASE WHEN"
    f" {_PARKS} THEN (jobs.failures + 1) || ' failed runs in a row' ELSE jobs.parked END,"
    f" updated_us = CASE WHEN {_PARKS} THEN e.finished ELSE jobs.updated_us END"
    f" {_ENDED} AND jobs.id = e.job AND e.failures = 'count'"
)
_NEXT = _table("then", "place slot job trigger project version cause reason due parent input")
_FOLLOW = (
    "INSERT INTO runs (slot_us, job_id, trigger_id, project_id, version, state, cause, reason,"
    " due_us, parent, input) SELECT slot, job, trigger, project, version, 'queued', cause, reason,"
    f" due, parent, nullif(input, '') FROM {_NEXT} WHERE {_ALLOWED.format('place')}"
    " AND EXISTS (SELECT 1 FROM jobs WHERE id = job) ON CONFLICT DO NOTHING"
)
_SKIP = marks.SKIP_OF_DISABLED.format(":now", f"(SELECT job FROM {_NEXT})")
_KEEP_ATTEMPT = (
    "REPLACE INTO attempts (slot_us, job_id, trigger_id, attempt, token, node, state, started_us,"
    " finished_us, code, error) SELECT e.slot, e.job, e.trigger, e.number, e.fence, e.node,"
    f" e.state, e.started, e.finished, e.code, e.error {_ENDED} AND e.next_due IS NOT NULL"
)
_RETRY = (
    "UPDATE runs SET state = 'claimed', attempt = attempt + 1, due_us = e.next_due,"
    f" token = {_NUMBER.format('e.place')}, claimed_us = :now, started_us = NULL,"
    " finished_us = NULL, code = NULL, error = '', output_bytes = 0, truncated = 0"
    f" {_ENDED} AND e.next_due IS NOT NULL AND {_FENCE.format('runs')}"
)
_LIST_FAILURES = listing_statement(":failures", renews=True)
_END = (
    "UPDATE runs SET state = e.state, started_us = e.started, finished_us = e.finished,"
    " code = e.code, error = e.error, reason = e.reason, output_bytes = e.bytes,"
    " truncated = e.truncated, cpu_ms = e.cpu, memory_bytes = e.memory"
    f" {_ENDED} AND e.next_due IS NULL AND {_FENCE.format('runs')}"
)


def independent(finishes: Sequence[Finish]) -> Iterator[list[Finish]]:
    """Split the ends of attempts into batches whose items don't depend on each other.

    In one batch, each run and the failure count of each job change only once. Otherwise a token,
    or the number of failures in a row, would depend on the order in the batch.
    """
    batch: list[Finish] = []
    counts: dict[int, bool] = {}
    keys: set[RunKey] = set()
    for end in finishes:
        job_id = end.run.key.job_id
        is_failure = end.failures == "count"
        if end.run.key in keys or (job_id in counts and (is_failure or counts[job_id])):
            yield batch
            batch = []
            counts = {}
            keys = set()
        batch.append(end)
        keys.add(end.run.key)
        counts[job_id] = is_failure or counts.get(job_id, False)
    if batch:
        yield batch


async def finish(client: Client, finishes: Sequence[Finish], now_us: int) -> list[Finished | None]:
    """Store the ends of attempts that started and weren't cancelled; return None for others.

    ``finishes`` must be one of the batches that ``independent`` yields.
    """
    ends = []
    then = []
    for place, end in enumerate(finishes):
        run = end.run
        error = ledger.clean(end.error)
        reason = end.reason or run.reason
        what = (end.state, end.started_us, end.finished_us, end.code, error, reason)
        more = (
            end.output_bytes,
            end.truncated,
            end.failures,
            end.park_after,
            end.next_due_us,
            run.node,
        )
        used = (end.cpu_ms, end.memory_bytes)
        ends.append((place, *rows.key_of(run), run.attempt, run.token, *what, *more, *used))
        for new in end.then:
            key = (new.key.slot_us, new.key.job_id, new.key.trigger_id)
            of_job = (new.project_id, new.version, new.trigger, new.reason, new.due_us)
            then.append((place, *key, *of_job, new.parent, new.input))
    texts = [_JUDGE_ENDS]
    texts += [_RESET] if any(end.failures == "reset" for end in finishes) else []
    texts += [_COUNT] if any(end.failures == "count" for end in finishes) else []
    texts += [_FOLLOW, _SKIP] if then else []
    if any(end.next_due_us is not None for end in finishes):
        texts += [_KEEP_ATTEMPT, _RETRY, _USE_TOKENS]
    values = {"ends": _json(ends), "then": _json(then), "now": now_us, "count": len(finishes)}
    texts.append(_END)
    if failures := failures_of(finishes):
        texts.append(_LIST_FAILURES)
        values["failures"] = failures_json(failures)
    [answer] = await store(client, texts, values, _ANSWER)
    [(token, refusals, _)] = answer.rows()
    refused = _refused(refusals)
    return [
        None if place in refused else _finished(end, now_us, token + place)
        for place, end in enumerate(finishes)
    ]


def _finished(it: Finish, now_us: int, token: int) -> Finished:
    if it.next_due_us is None:
        run = rows.ended(it, it.started_us, it.reason or it.run.reason, ledger.clean(it.error))
        return Finished(outcome="stored", run=run)
    run = replace(
        it.run,
        state="claimed",
        attempt=it.run.attempt + 1,
        token=token,
        due_us=it.next_due_us,
        claimed_us=now_us,
        started_us=None,
        finished_us=None,
        code=None,
        error="",
        output_bytes=0,
        truncated=False,
    )
    return Finished(outcome="stored", run=run)


# --- heartbeat -----------------------------------------------------------------------------------

_REPLY = (
    "SELECT coalesce((SELECT state FROM nodes WHERE id = ?1), ''),"
    " coalesce((SELECT reason FROM drains WHERE name = ?2), ''),"
    " (SELECT user_version FROM pragma_user_version), (SELECT epoch FROM assignment)"
)


async def heartbeat(client: Client, node: Node) -> HeartbeatReply:
    """See ClusterStore.heartbeat."""
    values = cluster.node_values(node)
    new = (
        f"REPLACE INTO nodes ({rows.NODE}) SELECT {rows.question_marks(len(values))}"
        " WHERE NOT EXISTS (SELECT 1 FROM nodes WHERE id = ?"
        f" AND state IN ({rows.question_marks(len(node.final_states))}))"
    )
    values += [node.id, *node.final_states]
    statements = [statement(new, values), statement(_REPLY, [node.id, node.name])]
    results = await client.transact(statements)
    if results[-1].error:
        raise apsw.SQLError(results[-1].error)
    state, drained, schema, epoch = results[-1].rows()[0]
    return HeartbeatReply(
        accepted=state not in node.final_states, drained=drained, schema=schema, epoch=epoch
    )
