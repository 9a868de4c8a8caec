"""Creates the API and the dashboard of a node. A node inside a program often needs neither."""

import contextlib
from collections.abc import Sequence
from functools import partial

lazy from starlette.applications import Starlette

from everbell import __version__
from everbell.api.app import create_app
from everbell.api.routes_metrics import metrics_route
from everbell.bootstrap.assembly import AssembledNode, not_ready_reason
from everbell.domain.errors import StoreError
from everbell.domain.runs.waiting import Wait
from everbell.engine.node import NodeEngine
from everbell.ports.store import JobFilter, Page
from everbell.telemetry.metrics import MAX_JOBS, JobReading, Metrics, Reading
from everbell.usecases.context import LOCAL, Services
from everbell.usecases.health import job_health
from everbell.usecases.health.long_runs import long_runs
from everbell.usecases.work.search import counts
from everbell.web.app import routes as dashboard_routes

FAILING = 200
"""Maximum failing jobs that ``/metrics`` lists."""


def create_api(node: AssembledNode) -> Starlette:
    """Return the API and the dashboard of a node, with ``/metrics`` if it is enabled."""
    engine = node.engine
    services = node.services
    pages = dashboard_routes(services, node.offload)
    new_app = partial(
        create_app,
        services,
        ready=partial(not_ready_reason, engine),
        notices=engine.notices,
        offload=node.offload,
    )
    metrics = node.instruments.metrics
    # `app` is assigned below. The lambda is only called later, when metrics are requested.
    exposition = node.instruments.exposition(lambda: _reading(engine, app), __version__)
    if metrics is None or exposition is None:
        app = new_app(extra_routes=pages)
        return app

    def is_database_down() -> bool:
        # Asking a database that hangs would take longer than Prometheus waits.
        return engine.heartbeat.outage is not None

    async def render(accept: str) -> tuple[bytes, str]:
        jobs = None
        if not is_database_down():
            with contextlib.suppress(StoreError):
                jobs = await _job_reading(engine, services, metrics)
        return exposition.text(accept, jobs)

    route = metrics_route(services, render, is_database_down)
    app = new_app(extra_routes=[route, *pages], answered=metrics.answered)
    return app


async def _job_reading(engine: NodeEngine, services: Services, metrics: Metrics) -> JobReading:
    """Return the state of the jobs for ``/metrics``. Raises StoreError."""
    store = services.store
    now_us = services.clock.now_us()
    overlong_runs = await long_runs(store, now_us, node=engine.node_id)
    # The jobs that need a person's attention, each with its problem.
    attention = await job_health.search(store, now_us, limit=FAILING)
    failing, _ = await store.list_jobs(JobFilter(failing=True), Page(limit=FAILING))
    has_job_series = metrics.by_job is not None
    successes_us = await job_health.last_successes(services, MAX_JOBS) if has_job_series else {}
    job_ids = {job.id for job in failing}
    job_ids.update(problem.job.id for problem in attention.problems)
    job_ids.update(successes_us)
    job_ids.update(long_run.run.key.job_id for long_run in overlong_runs)
    return JobReading(
        now_us=now_us,
        names=await _names_of_jobs(engine, metrics, list(job_ids)),
        long=overlong_runs,
        attention=attention.total,
        problems=attention.problems,
        failures={job.id: job.failures for job in failing},
        successes_us=successes_us,
        # Failed or skipped slots that still need a run. `LOCAL` may see all projects.
        undone=await counts.recent_count(services, LOCAL),
    )


async def _names_of_jobs(
    engine: NodeEngine, metrics: Metrics, other_job_ids: Sequence[int]
) -> dict[int, tuple[str, str]]:
    names: dict[int, tuple[str, str]] = {}
    for job in await engine.dependencies.store.get_jobs([*metrics.jobs(), *other_job_ids]):
        project = await engine.catalog.project(job.project_id)
        names[job.id] = (project.name if project is not None else "", job.name)
    return names


def _reading(engine: NodeEngine, app: Starlette) -> Reading:
    """Return the node's current readings for ``/metrics``."""
    states = engine.health()
    inflight = engine.parts.inflight
    destinations = engine.parts.admission.destinations.values()
    return Reading(
        # Without the attempts that only wait for work elsewhere, such as an external job's ping.
        live=sum(not attempt.only_waits for attempt in inflight.running.values()),
        # In the engine, a "ready" run waits for a worker, and a "waiting" one for its time.
        waiting=inflight.count("ready"),
        timed=inflight.count("waiting"),
        ending=inflight.count("ending"),
        workers=engine.settings.engine.max_workers,
        lease_age_s=engine.heartbeat.lease.age_s(),
        lease_s=engine.settings.node.lease,
        healthy={service.name: states[service.name] == "ok" for service in engine.services()},
        throttled=bool(engine.heartbeat.throttled),
        breakers=[destination.state for destination in destinations],
        rate_limited=inflight.ready.count_waiting_for(Wait.RATE),
        followers=app.state.limits.followers,  # clients that stream the output of a run
    )
