"""Small reads for the API, the dashboard and the bus, which never name the store themselves."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Sequence

from everbell.core.attempts.output import end_of_text, readable
from everbell.core.health import failures
from everbell.core.pipelines.needed import needs_of
from everbell.domain.alerts.alerts import FIRST, AlertEvent, decode_event, first_of, scope_of
from everbell.domain.cluster.formats import older_nodes
from everbell.domain.health.health import Problem
from everbell.domain.health.long_run import LongRun
from everbell.domain.job import NEW_ALERT_ON, Job, NotifyAction
from everbell.domain.pipelines.needs import Need
from everbell.domain.records import Hold, Scope
from everbell.domain.run import Run, RunKey
from everbell.domain.run_input import RunInput, decode_input
from everbell.usecases import holds
from everbell.usecases.context import Actor, AgentDesk, Services, missing
from everbell.usecases.health import long_runs, stalls
from everbell.usecases.jobs import referrers
from everbell.usecases.pipelines import slot_graph

END_BYTES = 4096
"""How much of a run's output ``end_of_output`` reads."""


def _require(actor: Actor, scope: Scope, of: Job | Run) -> None:
    """Raise ForbiddenError without the scope, NotFoundError for the records of another project."""
    actor.require(scope)
    if not actor.sees(of.project_id):
        raise missing("job" if isinstance(of, Job) else "run", of.id)


async def jobs_by_id(services: Services, actor: Actor, ids: Sequence[int]) -> list[Job]:
    """Return those of the jobs that exist in the actor's projects, to show runs or changes."""
    return [job for job in await services.store.get_jobs(ids) if actor.sees(job.project_id)]


async def new_alert(services: Services, actor: Actor) -> NotifyAction:
    """Return what a form for an alert starts with: only events that all nodes know."""
    actor.require("read")
    if older_nodes(await services.store.list_nodes(), services.clock.now_us()):
        return NotifyAction(to=())
    return NotifyAction(to=(), on=NEW_ALERT_ON)


async def job_by_uuid(services: Services, uuid: str) -> Job:
    """Return a job to a caller whose only credential is its uuid. Raises NotFoundError."""
    return await services.store.get_job(uuid)


async def run_input(services: Services, actor: Actor, run: Run) -> RunInput:
    """Return the parameters of a run."""
    _require(actor, "read", run)
    return decode_input(await services.store.read_input(run.key))


async def durations(services: Services, actor: Actor, run: Run) -> list[float]:
    """Return how long the last successful runs of a run's job took, in seconds."""
    _require(actor, "read", run)
    return await long_runs.recent_durations(services.store, run)


async def needs(services: Services, actor: Actor, job: Job, run: Run) -> list[Need]:
    """Return what a run needs."""
    _require(actor, "read", job)
    return await needs_of(services.store, job, run.key)


async def graph(services: Services, actor: Actor, job: Job, run: Run) -> slot_graph.Graph:
    """Return the slots that a run needs, and those that wait for it."""
    _require(actor, "read", job)
    return await slot_graph.graph_of(services.store, job, run.key)


async def graph_at(services: Services, actor: Actor, job: Job, slot_us: int) -> slot_graph.Graph:
    """Return the graph of a job's slot, which may have no run yet."""
    _require(actor, "read", job)
    return await slot_graph.graph_of(services.store, job, RunKey(slot_us, job.id))


async def downstream(services: Services, actor: Actor, job: Job, run: Run) -> slot_graph.Downstream:
    """Return the runs that gave up waiting for a run."""
    _require(actor, "read", job)
    return await slot_graph.downstream_of(services.store, job, run.key)


async def referring(services: Services, actor: Actor, job: Job) -> list[Job]:
    """Return the jobs and alerts that refer to a job."""
    _require(actor, "read", job)
    return await referrers.referrers(services.store, job)


async def rename_notes(services: Services, actor: Actor, job: Job) -> list[str]:
    """Return a sentence for each job that refers to one that the actor has renamed."""
    _require(actor, "write", job)
    found = await referrers.referrers(services.store, job)
    return [referrers.rename_note(one) for one in found[: referrers.NOTES_MAX]]


async def retry_notes(
    services: Services, actor: Actor, hold: Hold, *, with_hint: bool = True
) -> list[str]:
    """Return a warning if retries start despite a hold that the actor has added."""
    actor.require("write")
    return await holds.retry_notes(services.store, hold, with_hint=with_hint)


async def stall(services: Services, actor: Actor, job: Job) -> Problem | None:
    """Return the stall of a job; None = it isn't stalled."""
    _require(actor, "read", job)
    return await stalls.stall_of(services.store, job, services.clock.now_us())


async def stalled(services: Services, actor: Actor, project_id: int | None = None) -> list[Problem]:
    """Return the stalls in the actor's projects, or in one of them."""
    actor.require("read")
    ids = actor.project_ids or (None if project_id is None else (project_id,))
    return await stalls.stalls(services.store, services.clock.now_us(), project_ids=ids)


async def long_running(services: Services, actor: Actor) -> Sequence[LongRun]:
    """Return the actor's runs that take much longer than usual."""
    actor.require("read")
    now_us = services.clock.now_us()
    return await long_runs.long_runs(services.store, now_us, project_ids=actor.project_ids)


async def node_ids(services: Services, actor: Actor, names: Collection[str]) -> set[str]:
    """Return the ids of all nodes that ever had one of these names or hosts."""
    actor.require("read")
    return {
        it.id for it in await services.store.list_nodes() if it.name in names or it.host in names
    }


def for_agents(services: Services, desk: AgentDesk) -> Services:
    """Return the services for the requests of agents, which must read what the node has written."""
    return dataclasses.replace(services, store=desk.store)


async def last_line(services: Services, actor: Actor, run: Run) -> str:
    """Return the last line of a failed run's error output; "" = there is none."""
    _require(actor, "read", run)
    return await failures.last_line(services.store, run)


async def comparison(services: Services, actor: Actor, run: Run) -> failures.Comparison | None:
    """Compare a run with the last success; None = it didn't start and fail."""
    _require(actor, "read", run)
    return await failures.compare(services.store, run, shows_machines=actor.project_id is None)


async def end_of_output(services: Services, actor: Actor, run: Run, lines: int) -> str:
    """Return the last lines of a run's output, as a terminal shows them."""
    _require(actor, "read", run)
    chunks = await services.store.read_output(run.key, run.attempt, -END_BYTES, END_BYTES)
    text = readable(end_of_text(chunks, END_BYTES)).rstrip()
    return "\n".join(text.split("\n")[-lines:])


async def reported(
    services: Services, actor: Actor, messages: Sequence[Run]
) -> dict[RunKey, list[AlertEvent]]:
    """Return the events that the messages of an alert report, as far as they are remembered."""
    actor.require("read")
    periods: dict[str, list[AlertEvent]] = {}
    for run in messages:
        _require(actor, "read", run)
    for scope, _, value in await services.store.recall({scope_of(it.key) for it in messages}):
        periods.setdefault(scope, []).append(decode_event(value))
    at_once = {it.key.slot_us: it.parent for it in messages if it.key.trigger_id == FIRST}
    found = {}
    for run in messages:
        events = periods.get(scope_of(run.key), [])
        first = first_of(events, at_once.get(run.key.slot_us, ""))
        found[run.key] = [it for it in events if (it == first) == (run.key.trigger_id == FIRST)]
    return found
