"""Whole nodes on virtual time: chains continue when a job is renamed."""

from __future__ import annotations

from msgspec.structs import replace

from everbell.domain.job import Then
from everbell.shapes.job import Draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from support.engine_bench import passes
from support.small_cluster import DONE, story


def test_a_follower_that_is_renamed_during_a_run_still_follows_it():
    async def tell(small):
        load = await small.job("load")
        small.script["extract", "work"] = [(10, DONE)]
        await small.start(await small.job("extract", then=(Then(job="load"),)))
        await passes(5)
        renamed = Draft(definition=replace(load.definition, name="ingest"))
        await jobs.change(small.services, LOCAL, load.id, lambda _: renamed)
        await passes(10)
        return [name for name, _ in small.begun]

    assert story(tell) == ["extract", "ingest"]
