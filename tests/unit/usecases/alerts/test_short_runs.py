"""Alerts about a success that was far shorter than usual, on a whole node in virtual time."""

from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.definition import Definition
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from support.virtual.alert_receivers import A, B, Receivers
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, on_small_cluster


@on_small_cluster()
async def test_only_the_alert_that_asks_for_short_runs_reports_one(small):
    receivers = Receivers(small)
    await receivers.alert(A, on=("short",))
    failures = Definition(name="failures", action=NotifyAction(to=(B,), on=("failure",)))
    await jobs.create(small.services, LOCAL, [Draft(definition=failures)])
    job = await small.job("backup", overlap="allow")
    small.script["backup", "work"] = [(61, DONE)]
    for _ in range(5):
        await small.start(job)
    await passes(65)

    await receivers.run(job, DONE, 20)

    assert receivers.events == [("backup", "short")]
    assert receivers.titles(B) == []
