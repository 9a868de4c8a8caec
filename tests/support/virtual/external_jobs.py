"""Jobs that run elsewhere, and their pings, on a small cluster."""

from everbell.domain.jobs.actions import ExternalAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.urls.job_urls import ping_token
from everbell.executors.external import ExternalExecutor
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.urls import job_urls, pings
from support.sim.cluster import SECRET

SLOT_S = 30
"""When the first slot comes; the simulation takes real time for each virtual hour."""


def equip(life):
    """Give a node of the simulator the real executor."""
    executor = ExternalExecutor(life.clock, life.store)
    life.engine.dependencies.executors["external"] = executor


async def make(small, name="backup", *, grace_s=20.0, **given):
    """Store an external job."""
    for life in small.cluster.lives.values():
        equip(life)
    small.services.checks["external"] = lambda _: None
    action = ExternalAction(grace_s=grace_s)
    given = {"schedule": f"@every {SLOT_S}s", "overlap": "allow", **given}
    draft = Draft(definition=Definition(name=name, action=action, **given))
    return (await jobs.create(small.services, LOCAL, [draft]))[0]


async def ping(small, job, kind="success", **more):
    """Report as another machine does."""
    found = await job_urls.find_job(small.services, ping_token(SECRET, job), "ping")
    return await pings.receive(small.services, found, kind, **more)
