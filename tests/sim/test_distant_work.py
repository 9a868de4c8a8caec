"""Work for a later time wakes no loop now, and still starts on time."""

from unittest.mock import Mock

import pytest

from everbell.domain.times import US
from everbell.usecases.context import LOCAL
from everbell.usecases.runs import future_runs
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import on_small_cluster

pytestmark = pytest.mark.basic


async def request(small, job, delay_s):
    at_us = small.clock.now_us() + int(delay_s * US)
    await future_runs.run_at(small.services, LOCAL, job, at_us)


@on_small_cluster(nodes=0)
async def test_tomorrows_work_makes_no_node_search_the_queue(small):
    job = await small.job("remind")
    small.store.take_queued = Mock(wraps=small.store.take_queued)
    small.boot()
    await passes(5)
    small.store.take_queued.reset_mock()

    await request(small, job, 86_400)
    await small.job("yearly", schedule="0 3 1 1 *")
    await passes(0.1)

    small.store.take_queued.assert_not_called()


@pytest.mark.parametrize("delay_s", [0.3, 1, 2.4, 2.6, 3, 7])
@on_small_cluster()
async def test_a_requested_run_starts_at_its_time(small, delay_s):
    job = await small.job("remind")
    await passes(5.3)
    due_s = small.clock.monotonic() + delay_s

    await request(small, job, delay_s)
    await passes(delay_s + 2)

    [(_, started_s)] = small.begun
    assert started_s == pytest.approx(due_s, abs=0.02)
