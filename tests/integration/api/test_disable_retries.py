"""Disabling a job doesn't stop its retries, so the response says how to cancel them."""

from everbell.domain.times import US
from support.contracts.making import claimed, end


async def test_disabling_a_job_mentions_its_waiting_retries(world):
    job_id = (await world.job(name="nightly sync"))["id"]
    [job] = await world.store.get_jobs([job_id])
    now_us = world.clock.now_us()

    async def notes():
        return (await world.local.post(f"/jobs/{job_id}/disable")).json().get("notes", [])

    assert await notes() == []
    await world.local.post(f"/jobs/{job_id}/enable")
    run = await claimed(world.store, job, now_us=now_us)
    await world.store.finish([end(run, state="failed", next_due_us=now_us + 600 * US)], now_us)
    [note] = await notes()
    assert "1 run is waiting for a retry" in note
    assert "everbell run cancel --job 'nightly sync'" in note
