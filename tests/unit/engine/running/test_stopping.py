"""Whole nodes on virtual time: stopped runs that don't end."""

import dataclasses

import pytest

from everbell.domain.run import Outcome
from everbell.usecases.context import LOCAL
from everbell.usecases.runs.stopping import stop_runs
from support.sim.world import Faults, FaultyStore
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import on_small_cluster


class Nothing:
    """Notifies no node, like a process elsewhere."""

    def changed(self, _):
        """Do nothing."""


@pytest.mark.parametrize("is_elsewhere", [False, True])
@on_small_cluster()
async def test_a_stubborn_run_is_killed_within_a_second(small, is_elsewhere):
    async def stubborn(work, cancel, _):
        await cancel.wait()
        await work.kill.wait()
        return Outcome(state="cancelled")

    small.cluster.lives[0].executor.run = stubborn
    job = await small.job("a")
    await small.start(job)
    await passes(1)
    services = small.services
    if is_elsewhere:
        store = FaultyStore(small.cluster.shared, "elsewhere", Faults())
        services = dataclasses.replace(services, store=store, signals=Nothing())
    since_s = small.clock.monotonic()
    await stop_runs(services, LOCAL, job)
    assert small.clock.monotonic() - since_s < 1
    assert [run.state for run in await small.rows(job)] == ["cancelled"]
