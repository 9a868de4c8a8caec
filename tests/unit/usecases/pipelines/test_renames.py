"""Whole nodes on virtual time: chains continue when a job is renamed."""

import pytest
from msgspec.structs import replace

from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.policies import Then
from everbell.engine.job_cache.catalog_cleanup import CatalogCleanup
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.projects import projects
from support.virtual.engine_bench import passes
from support.virtual.receivers import HEALTHY, SICK, call, run_with_receivers
from support.virtual.small_cluster import DONE, on_small_cluster


@on_small_cluster()
async def test_a_follower_that_is_renamed_during_a_run_still_follows_it(small):
    load = await small.job("load")
    small.script["extract", "work"] = [(10, DONE)]
    await small.start(await small.job("extract", then=(Then(job="load"),)))
    await passes(5)
    renamed = Draft(definition=replace(load.definition, name="ingest"))
    await jobs.change(small.services, LOCAL, load.id, lambda _: renamed)
    await passes(10)

    assert [name for name, _ in small.begun] == ["extract", "ingest"]


def test_an_alert_reports_the_failure_of_a_job_that_was_renamed_during_the_run():
    async def tell(world):
        job = await world.job("old", call(SICK, "hangs"), timeout_s=2)
        await world.job("alert", NotifyAction(to=(call(HEALTHY, "alert").url,), jobs=("old",)))
        await world.request(job)
        await passes(1)
        draft = Draft(definition=replace(job.definition, name="new"))
        await jobs.change(world.services, LOCAL, job.id, lambda _: draft)
        await passes(5)
        assert len(world.arrived["alert"]) == 1

    run_with_receivers(tell)


@pytest.fixture
def frequent_cleanup(monkeypatch):
    """Nodes clean their caches every 2 s."""
    monkeypatch.setattr(CatalogCleanup, "period_s", 2)


@pytest.mark.usefixtures("frequent_cleanup")
@on_small_cluster()
async def test_runs_get_the_new_name_of_their_project(small):
    job = await small.job("a", schedule="@every 5s")
    await passes(6)
    await projects.change(small.services, LOCAL, job.project_id, name="new")
    await passes(5)
    assert [work.project_name for work in small.given] == ["default", "new"]
