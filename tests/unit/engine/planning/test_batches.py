"""A large backlog is decided in batches: a thousand due jobs in a pass, none forgotten."""

import pytest

from everbell.domain.jobs.definition import Definition
from everbell.domain.runs.states import FINAL
from everbell.ports.store import RunFilter
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import WORK, Small, on_small_cluster

MANY = 1_500


@pytest.mark.slow
@on_small_cluster(nodes=0)
async def test_a_thousand_due_jobs_are_decided_in_one_pass_and_all_in_the_end(small: Small):
    loads = small.boot().engine.parts.loads
    passed: list[int] = []
    decided = loads.decided

    def counted(decisions):
        passed.append(len(decisions))
        decided(decisions)

    loads.decided = counted
    drafts = [
        Draft(definition=Definition(name=f"job {n}", action=WORK, schedule="@every 1m"))
        for n in range(MANY)
    ]
    for first in range(0, MANY, 500):
        await jobs.create(small.services, LOCAL, drafts[first : first + 500])
    await passes(70)
    assert [size for size in passed if size] == [1000, 500]
    found = await small.store.list_runs(RunFilter(project_ids=(1,)), 2 * MANY)
    assert len({run.key.job_id for run in found}) == MANY
    assert len(found) == MANY
    assert all(run.state in FINAL for run in found)
