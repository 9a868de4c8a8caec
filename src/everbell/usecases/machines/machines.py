"""Keeps a copy per machine of each job with ``run_on: each``.

A job ``cleanup`` with ``--run-on each`` is only a *template*. It gets the *copies*
``cleanup@web1``, ``cleanup@web2`` and so on: ordinary jobs with ``run_on`` set to ``host=web1`` or
``host=web2``. So each machine has its own slots, runs, misfires and overlaps, even while it is off.

If a machine is removed or loses the template's label, its copy is disabled (*retired*). If the
machine returns, the copy is enabled again and *catches up*: the misfire policy chooses which of the
slots in between still run. ``retiring.py`` does both.

The last two functions find jobs that have a problem with their machines, for warnings.
"""

import contextlib
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from uuid import UUID, uuid5

import msgspec

from everbell.core.lookup import all_jobs
from everbell.domain.agents.agents import is_online, node_runs
from everbell.domain.cluster.node import Node
from everbell.domain.database.stored import is_readable
from everbell.domain.errors import (
    ConflictError,
    NotFoundError,
    StoreError,
    UserError,
    ValidationError,
)
from everbell.domain.job import Job
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.edits import restarted, without_pins
from everbell.domain.jobs.job_rules import schedule_problem
from everbell.domain.machines.machines import host_in, is_isolated, label_wanted
from everbell.domain.machines.no_machine import no_machine_texts
from everbell.domain.machines.takers import is_live_worker
from everbell.domain.messages import Text
from everbell.domain.run import Run
from everbell.domain.times import US
from everbell.ports.cluster import ClusterStore
from everbell.ports.needs import NeedsStore
from everbell.ports.observer import Change
from everbell.ports.store import JobFilter, NewJob, Store
from everbell.shapes.job_draft import Draft
from everbell.usecases.audit import audited_store
from everbell.usecases.context import MACHINES, Services
from everbell.usecases.jobs import histories, jobs
from everbell.usecases.machines import retiring

log = logging.getLogger(__name__)

PERIOD_S = 2.0
CATCH_UP_US = 600 * US
"""For this long after a copy was enabled again, every node that sees the change catches it up. The
node that enabled it may have failed midway, or be of a release that doesn't catch up."""


async def keep_copies(
    services: Services,
    awake: Callable[[], Awaitable[None]] | None = None,
    find_successors: retiring.FindSuccessors | None = None,
) -> None:
    """Update the copies every 2 seconds until cancelled; ``awake`` waits while nothing changes."""
    logged: set[tuple[str, int, str]] = set()
    updated_versions: dict[int, int] = {}
    while True:
        try:
            refused = await update_copies(services, updated_versions, find_successors)
            for template, name, error in refused:
                if (template.uuid, template.version, name) not in logged:
                    logged.add((template.uuid, template.version, name))
                    log.warning("can't create job %s: %s", name, error.message)
        except StoreError as error:
            log.debug("can't update the copies of jobs, retrying: %s", error)
        if awake is not None:
            await awake()
        await services.clock.sleep(PERIOD_S)


async def update_copies(
    services: Services,
    settled: dict[int, int] | None = None,
    find_successors: retiring.FindSuccessors | None = None,
) -> list[tuple[Job, str, UserError]]:
    """Create, change, disable and delete copies.

    Returns the template, the name and the error of each copy that can't be stored.

    ``settled`` is the caller's memory between polls: the version of each template and copy, by id,
    as the previous call read it. This call overwrites it. None = treat all jobs as changed.

    A failed run is stored together with its alerts and followers. So the runs of a machine that is
    gone only fail if the caller passes the engine's ``find_successors``.
    """
    # Read the templates and their copies.
    bound = [job async for job in all_jobs(services.store, JobFilter(on_each=True))]
    # Leave a job and its copies to other nodes if this one can't read one of them.
    unreadable = {job.copy_of or job.id for job in bound if not is_readable(job)}
    bound = [job for job in bound if (job.copy_of or job.id) not in unreadable]
    templates = {job.id: job for job in bound if job.definition.on_each}
    # The loop below takes out each copy that is still wanted, which leaves those that aren't.
    unmatched = {(job.copy_of, job.definition.run_on): job for job in bound if job.copy_of}
    refused: list[tuple[Job, str, UserError]] = []

    # Read the machines.
    versions = {job.id: job.version for job in bound}
    is_up_to_date = versions == settled
    nodes = (
        await _nodes_for(services.store, bound, is_up_to_date=is_up_to_date) if templates else []
    )
    workers = _deciding_workers(nodes, services.clock.now_us())

    # Give each template an up-to-date copy for each of its machines.
    for template in templates.values():
        machines = _machines_for(template, workers)
        for host, definition in wanted_copies(template, machines).items():
            copy = unmatched.pop((template.id, definition.run_on), None)
            try:
                updated = await _update(services, template, definition, copy, host)
                if _may_have_returned(updated, settled or {}, services.clock.now_us()):
                    await retiring.catch_up(services, template, updated)
            except (ConflictError, NotFoundError) as error:
                if await _is_name_taken(services.store, template, definition.name):
                    refused.append((template, definition.name, error))
                else:  # another node has updated it
                    log.debug("%s: %s", definition.name, error.message)
            except UserError as error:
                refused.append((template, definition.name, error))

    # Retire the copies that have lost their machine, and delete those without a template.
    machineless = [copy for copy in unmatched.values() if copy.copy_of in templates]
    due = await retiring.due_runs(services.store, machineless, services.clock.now_us())
    if due and find_successors is not None:
        await _end_runs(services, templates, machineless, due, find_successors)
    # Disabling a copy would skip its retries and backfills without a word, so they must fail first.
    busy_ids = {run.key.job_id for run in due if run.trigger in {"retry", "backfill"}}
    async with histories.deleted_afterwards(services.store) as cleanups:
        for copy in unmatched.values():
            with contextlib.suppress(ConflictError, NotFoundError):  # another node has done it
                if copy.copy_of not in templates:
                    await jobs.remove(services, MACHINES, copy.id, cleanups=cleanups)
                elif copy.enabled and copy.id not in busy_ids:
                    await retiring.retire(services, templates[copy.copy_of], copy)

    if settled is not None:
        settled.clear()
        settled.update(versions)
    return refused


async def _is_name_taken(store: NeedsStore, template: Job, name: str) -> bool:
    """Return whether an unrelated job has the name that a copy needs."""
    namesakes = await store.named_jobs([(template.project_id, name)])
    return any(
        job.project_id == template.project_id and job.copy_of != template.id for job in namesakes
    )


def _host_of(copy: Job) -> str:
    return host_in([copy.definition.run_on])


def _may_have_returned(copy: Job, updated_versions: Mapping[int, int], now_us: int) -> bool:
    """Return whether a copy may just have been enabled again, because its machine has returned.

    This only checks for a recent change since the last poll; ``catch_up`` reads what has changed.
    """
    is_changed = copy.version > 1 and updated_versions.get(copy.id) != copy.version
    return copy.enabled and is_changed and now_us - copy.updated_us < CATCH_UP_US


async def _end_runs(
    services: Services,
    templates: Mapping[int, Job],
    copies: Sequence[Job],
    due: Sequence[Run],
    find_successors: retiring.FindSuccessors,
) -> None:
    """Fail the due runs of those copies whose machines are gone."""
    # Read all nodes, and only now: the caller may have left out a machine that is merely off, and
    # a machine may have returned since.
    workers = _deciding_workers(await services.store.list_nodes(), services.clock.now_us())
    for copy in copies:
        template = templates[copy.copy_of]
        if _host_of(copy) not in _machines_for(template, workers):
            own_runs = [run for run in due if run.key.job_id == copy.id]
            with contextlib.suppress(NotFoundError):  # the copy has just been deleted
                await retiring.end_runs(services, copy, own_runs, find_successors)


async def _nodes_for(
    store: ClusterStore, bound: Iterable[Job], *, is_up_to_date: bool
) -> list[Node]:
    """Return the nodes that decide about copies, if possible without the many that have ended.

    A machine that is off keeps its copies, but has only rows of ended nodes. So those are read if
    an enabled copy's machine isn't running, or if a job has changed and may need new copies.
    """
    if is_up_to_date:
        nodes = await store.current_nodes()
        running = {f"host={host}" for host in _machines(nodes)}
        if all(job.definition.run_on in running for job in bound if job.copy_of and job.enabled):
            return nodes
    return await store.list_nodes()


def wanted_copies(template: Job, machines: Mapping[str, Iterable[str]]) -> dict[str, Definition]:
    """Return the definition of each copy by host name; ``machines`` are labels by host name."""
    label = label_wanted(template.definition.run_on)
    name = template.name
    return {
        host: msgspec.structs.replace(
            template.definition, name=f"{name}@{host}", run_on=f"host={host}", owner=""
        )
        for host, labels in sorted(machines.items())
        if not label or label in labels
    }


async def _update(
    services: Services, template: Job, definition: Definition, copy: Job | None, host: str
) -> Job:
    """Create or change a copy if necessary, and return it."""
    if copy is not None:
        # A copy differs from its template in what its own past has added: the start of a one-time
        # job, and the "pins" that keep its schedule in place after edits. Those aren't changes.
        wanted = restarted(copy, definition, services.clock.now_us())
        is_current = without_pins(copy.definition) == without_pins(wanted)
        if is_current and copy.enabled == template.enabled:
            return copy
        draft = Draft(definition=definition, enabled=template.enabled)
        return await jobs.change(services, MACHINES, copy.id, lambda _: draft)
    # Every node uses the same uuid, so that only one can store the job.
    uuid = str(uuid5(UUID(template.uuid), host))
    now_us = services.clock.now_us()
    first_slot_us, invalid = schedule_problem(definition, uuid, now_us, now_us)
    if invalid is not None:
        raise invalid if isinstance(invalid, UserError) else ValidationError(invalid.message)
    new = NewJob(
        uuid=uuid,
        project_id=template.project_id,
        definition=definition,
        next_slot_us=first_slot_us if template.enabled else None,
        enabled=template.enabled,
        copy_of=template.id,
    )
    store = audited_store(services, MACHINES, "job.create")
    [stored] = await store.add_jobs([new], now_us, services.settings.api.max_jobs)
    services.signals.changed(Change(jobs=(stored.id,)))
    return stored


def _machines(nodes: Iterable[Node]) -> dict[str, Node]:
    """Return the latest node of each machine that runs jobs."""
    # A finishing node still sends heartbeats, but the node that replaced it has the current labels.
    ordered = sorted(
        nodes, key=lambda node: node.started_us if node.is_finishing else node.heartbeat_us
    )
    return {
        host_in(node.labels): node for node in ordered if "worker" in node.roles and node.labels
    }


def _deciding_workers(nodes: Sequence[Node], now_us: int) -> list[Node]:
    """Return the nodes whose labels count: the latest of each machine, and all that are running.

    Nodes on one machine can have different labels, and take turns at having the latest heartbeat.
    """
    workers = [node for node in nodes if "worker" in node.roles and node.labels]
    running = [node for node in workers if node.is_up and is_online(node, now_us)]
    return [*running, *_machines(nodes).values()]


def _machines_for(template: Job, workers: Iterable[Node]) -> dict[str, tuple[str, ...]]:
    """Return the labels of the machines that get a copy of a job, by host name."""
    return {
        host_in(node.labels): node.labels
        for node in workers
        if node_runs(node, template.definition, template.project_id)
    }


async def without_machine(
    store: ClusterStore, jobs: Iterable[Definition], now_us: int, project_id: int | None = None
) -> dict[str, Text]:
    """Return why no live node can run a job, by the names of such jobs; ``project_id`` is theirs.

    Returns nothing if no node is running, because then all jobs wait.
    """
    bound = [job for job in jobs if job.run_on]
    nodes = await store.current_nodes() if bound else []
    if not nodes:
        return {}
    has_worker = any(is_live_worker(node, now_us) for node in nodes)
    if has_worker and not no_machine_texts(bound, nodes, now_us, project_id):
        return {}
    # Only the reasons need the nodes that have ended, such as an agent that is offline.
    return no_machine_texts(bound, await store.list_nodes(), now_us, project_id)


async def other_user(store: Store) -> list[str]:
    """Return the names of imported crontab jobs that may run as another user than intended.

    A job that was imported while commands ran as the node's own user names no user. If
    ``execution.user`` or ``execution.project_uids`` is set later, it runs as that other user, and
    may lack rights that it needs. ``everbell doctor`` warns about these jobs.
    """
    has_isolated_node = any(is_isolated(node.labels) for node in await store.current_nodes())
    if not has_isolated_node:
        return []
    return [
        job.name
        async for job in all_jobs(store, JobFilter(enabled=True))
        if job.definition.owner.startswith("crontab:")
        and isinstance(job.definition.action, CommandAction)
        and job.definition.action.user is None
    ]
