"""What a person writes as the reason of a run is shown as written, and means nothing else."""

import pytest

from everbell.domain.ledger.why import summarize
from everbell.domain.pipelines.needs import has_waited
from everbell.domain.run import RunKey


@pytest.mark.parametrize("note", ["start URL: push", "needs", "needs: more", "note: needs"])
async def test_a_note_is_never_a_code(world, note):
    await world.job(start_by_url=True)
    world.clock.us += 600_000_000
    manual = (await world.local.post("/jobs/1/runs", {"reason": note})).data
    assert manual["reason"] == note
    assert manual["why"] == note
    slot = {"from": "2026-02-02T02:30:00Z", "to": "2026-02-02T02:30:01Z", "reason": note}
    made = await world.local.post("/jobs/1/backfill", slot)
    assert made.status < 300, made.text
    job, shown = await world.store.get_job(1), (await world.local.get("/runs")).data
    assert [it["reason"] for it in shown] == [note, note]
    for it in shown:
        run = await world.store.get_run(RunKey.parse(it["id"]))
        assert not has_waited(run)
        assert "started by its start URL" not in summarize(run, job.definition).text
    assert await world.store.waiting_runs(0, 10) == []


async def test_a_project_that_is_renamed_like_an_id_has_a_note(memory_world):
    await memory_world.local.post("/projects", {"name": "ops"})
    renamed = await memory_world.local.patch("/projects/ops", {"name": "2025"})
    assert "looks like an id" in renamed.text
