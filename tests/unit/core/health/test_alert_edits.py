"""The alert about a failure, and ``why``, say that a job was changed only after a real edit.

``job resolve`` and ``job skip-next`` store a new version of the job too.
"""

import pytest
from msgspec.structs import replace

from everbell.domain.jobs.actions import CommandAction
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger import explain_run
from everbell.usecases.runs import skipping
from support.virtual.alert_receivers import A, Receivers
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster


async def fail_and_resolve(small, job):
    small.script[job.name, "work"] = [(0, FAILED)]
    await small.start(job)
    await passes(5)
    await jobs.resolve(small.services, LOCAL, job.id)


async def skip_next(small, job):
    await skipping.skip(small.services, LOCAL, job, skipping.SkipRequest())


async def edit(small, job, **fields):
    draft = Draft(definition=replace(job.definition, **fields))
    await jobs.change(small.services, LOCAL, job.id, lambda _: draft)


async def change_the_command(small, job):
    await edit(small, job, action=CommandAction(argv=("work", "--harder")))


async def change_the_schedule(small, job):
    await edit(small, job, schedule="0 3 1 1 *")


async def change_the_command_and_skip(small, job):
    await change_the_command(small, job)
    await skip_next(small, await small.store.get_job(job.id))


@pytest.mark.parametrize(
    ("act", "since_then"),
    [
        (fail_and_resolve, "same settings and machine"),
        (skip_next, "same settings and machine"),
        (change_the_command, "the job was changed (version 1 to 2)"),
        (change_the_schedule, "the job was changed (version 1 to 2)"),
        (change_the_command_and_skip, "the job was changed (version 1 to 3)"),
    ],
)
@on_small_cluster()
async def test_what_happened_between_a_success_and_a_failure(small, act, since_then):
    receivers = Receivers(small)
    job = await small.job("backup", schedule="0 2 1 1 *")
    await receivers.run(job, DONE)
    await act(small, job)
    await receivers.alert(A)
    job = await small.store.get_job(job.id)

    await receivers.run(job, FAILED, wait_s=5)

    [alert_text] = receivers.texts(A)
    assert since_then in alert_text
    why = await explain_run.why(small.services, await small.store.get_job(job.id), actor=LOCAL)
    assert ("since then", since_then) in why.comparison.facts(str)
