"""Chains: which runs follow a run, and what they receive from it."""

from __future__ import annotations

import logging
from typing import Any

import msgspec

from everbell.core.attempts.output import end_of_text
from everbell.core.lookup import find_job
from everbell.core.rights import Chains
from everbell.domain.errors import NotFoundError
from everbell.domain.job import US, Job, Then
from everbell.domain.pipelines.chain import LINKS_MAX, follower_key
from everbell.domain.pipelines.chain import followers as wanted
from everbell.domain.rights.rights import stopped_link_text
from everbell.domain.run import Run, RunKey, State
from everbell.domain.run_input import Parent, Received, decode_input
from everbell.domain.runs.keys import links
from everbell.ports.store import NewRun, Store

log = logging.getLogger(__name__)

TEXT_BYTES = 8_192
"""How many bytes from the end of its parent's output a run receives."""
READ_BYTES = 262_144
"""How many bytes are read to find the result, which comes after the output."""


async def followers(
    store: Store, run: Run, job: Job, state: State, now_us: int
) -> tuple[NewRun, ...]:
    """Return the runs to queue when ``run`` ends. Raises StoreUnavailable.

    Jobs that can't follow are logged and left out.
    """
    due_links = wanted(job.definition, state)
    if due_links and links(run.key) >= LINKS_MAX:
        log.error(
            "run %s: chain stopped because it has reached its limit of %d runs", run.id, LINKS_MAX
        )
        return ()
    new_runs: list[NewRun] = []
    chains = Chains(store, job.project_id)
    for then in due_links:
        follower = await _follower(store, job, then)
        if follower is None:
            log.error(
                "run %s: job %r can't follow %s: it does not exist",
                run.id,
                then.job,
                job.name,
            )
            continue
        if follower.definition.on_each:
            text = "run %s: job %r can't follow: it runs on each machine; name one of its copies"
            log.error(text, run.id, then.job)
            continue
        if not await chains.may_follow(job.definition, then.job, follower.definition):
            log.error("run %s: %s", run.id, stopped_link_text(job.name, then.job))
            continue
        new_runs.append(
            NewRun(
                key=follower_key(run.key, then, follower.id),
                project_id=follower.project_id,
                version=follower.version,
                trigger="chain",
                due_us=now_us + int(then.delay_s * US),
                reason=f"after {run.id} {state}",
                parent=run.id,
            )
        )
    return tuple(new_runs)


async def _follower(store: Store, job: Job, then: Then) -> Job | None:
    """Return the job that ``then`` names, even if it was renamed while the run was active."""
    if follower := await find_job(store, job.project_id, then.job):
        return follower
    for current in await store.get_jobs([job.id]):
        links_before = job.definition.then
        links_now = current.definition.then
        names = {link.job for link in links_now}
        if then.job not in names and len(links_now) == len(links_before):
            renamed = await find_job(store, job.project_id, links_now[links_before.index(then)].job)
            versions = [] if renamed is None else await store.job_versions(renamed.id)
            if any(version.definition.name == then.job for version in versions):
                return renamed
    return None


async def receive(store: Store, run: Run) -> Received:
    """Return the parameters of a run and the run that it follows. Raises StoreUnavailable."""
    run_input = decode_input(await store.read_input(run.key))
    parent = await read_parent(store, run.parent) if run.parent else None
    return Received(run_input, parent)


async def read_parent(store: Store, run_id: str) -> Parent:
    """Return a run as its followers receive it. Raises StoreUnavailable."""
    try:
        run = await store.get_run(RunKey.parse(run_id))
    except NotFoundError:
        return Parent(id=run_id)
    jobs = await store.get_jobs([run.key.job_id])
    text, result = await _end_of_output(store, run)
    return Parent(
        id=run.id,
        job=jobs[0].name if jobs else "",
        state=run.state,
        code=run.code,
        error=run.error,
        output=text,
        result=result,
    )


async def _end_of_output(store: Store, run: Run) -> tuple[str, Any]:
    """Return the end of a run's output, and its result if all of it was read."""
    chunks = await store.read_output(run.key, run.attempt, -READ_BYTES, READ_BYTES)
    result = b"".join(chunk.data for chunk in chunks if chunk.stream == "result")
    try:
        value = msgspec.json.decode(result) if result else None
    except msgspec.DecodeError:
        value = None  # the beginning is missing
    return end_of_text(chunks, TEXT_BYTES), value
