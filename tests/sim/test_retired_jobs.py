"""What a job does after it has left its file, and when the file is reverted."""

from everbell.domain.jobs.definition import Definition, Retry
from everbell.domain.jobs.deleted import KEPT_US
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import LOCAL
from everbell.usecases.files.apply import apply
from everbell.usecases.files.request import ApplyRequest
from everbell.usecases.jobs import jobs, retired
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, FAILED, WORK, on_small_cluster


async def deploy(small, *names, **fields):
    drafts = tuple(Draft(definition=Definition(name=name, action=WORK, **fields)) for name in names)
    given = (frozenset(),) * len(drafts)
    request = ApplyRequest(drafts=drafts, given=given, owner="shop", prune=True)
    await apply(small.services, LOCAL, request)


async def remove_with_backlog(small):
    """Remove a job while it runs, and two more requests wait."""
    small.script["mail", "work"] = [(5, DONE)]
    await deploy(small, "mail", overlap="queue")
    job = await jobs.find(small.services, LOCAL, "mail")
    for _ in range(3):
        await small.start(job)
    await passes(1)
    await deploy(small)
    await passes(30)
    return job


@on_small_cluster()
async def test_a_removed_job_finishes_its_run_and_starts_no_other(small):
    job = await remove_with_backlog(small)

    states = sorted(run.state for run in await small.rows(job))
    assert states == ["queued", "queued", "succeeded"]
    assert len(small.calls) == 1


@on_small_cluster()
async def test_waiting_requests_start_after_the_revert(small):
    job = await remove_with_backlog(small)

    await deploy(small, "mail", overlap="queue")

    assert [run.state for run in await small.ended(job, 3)] == ["succeeded"] * 3
    assert len(small.calls) == 3


@on_small_cluster()
async def test_a_retry_waits_for_the_revert(small):
    small.script["mail", "work"] = [(0, FAILED), (0, DONE)]
    await deploy(small, "mail", retry=Retry(max=1))
    job = await jobs.find(small.services, LOCAL, "mail")
    await small.start(job)
    await passes(0.2)

    await deploy(small)
    await passes(60)
    assert len(small.calls) == 1

    await deploy(small, "mail", retry=Retry(max=1))
    assert [run.state for run in await small.ended(job)] == ["succeeded"]


@on_small_cluster()
async def test_slots_between_removal_and_revert_do_not_run(small):
    await deploy(small, "tick", schedule="* * * * *")
    await deploy(small)
    await passes(200)

    await deploy(small, "tick", schedule="* * * * *")
    await passes(60)

    assert len(small.calls) == 1


@on_small_cluster(nodes=0)
async def test_a_retired_job_is_deleted_after_seven_days(small):
    await deploy(small, "early", "late")
    await deploy(small, "late")
    await passes(10)
    await deploy(small)

    await passes(KEPT_US / 1e6 - 5)
    await retired.delete_expired(small.services)

    assert [job.name for job in await small.store.get_jobs([1, 2])] == ["late"]
