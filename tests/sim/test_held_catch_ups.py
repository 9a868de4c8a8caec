"""`--overlap replace` cancels no run that is catching up after a hold."""

from msgspec.structs import replace

from everbell.shapes.job_draft import Draft
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, on_small_cluster


async def catching_up(small):
    """Return a job whose runs take 90 s, and whose slots of 60, 120 and 180 s were held."""
    job = await small.job("slow", schedule="* * * * *", overlap="replace")
    small.script["slow", "work"] = [(90, DONE)]
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    await passes(186)
    await holds.release(small.services, LOCAL, hold.id, "each", is_confirmed=True)
    await passes(6)
    return job


async def states_of_catch_ups(small, job):
    return {run.state for run in await small.rows(job) if run.trigger == "catch_up"}


@on_small_cluster()
async def test_after_a_change_of_the_schedule(small):
    job = await catching_up(small)
    draft = Draft(definition=replace(job.definition, schedule="*/2 * * * *"))

    await jobs.change(small.services, LOCAL, job.id, lambda _: draft)
    await passes(55)

    assert await states_of_catch_ups(small, job) == {"running"}


@on_small_cluster()
async def test_behind_many_manual_runs(small):
    job = await catching_up(small)

    for _ in range(10):
        await small.start(job)
    await passes(55)

    assert await states_of_catch_ups(small, job) == {"running"}
