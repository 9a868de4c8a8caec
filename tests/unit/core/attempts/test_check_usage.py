"""What counts in the CPU time, memory and duration of a run. Nodes and agents share these steps."""

import asyncio
from unittest import mock

import pytest

from everbell.core.attempts.sequence import Worker, perform
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.policies import Expect
from everbell.domain.run import Outcome
from everbell.ports.executor import LeaseInDoubt
from everbell.testing.virtual import SimClock
from support.contracts.executor_contract import assignment
from support.virtual.engine_bench import virtually


def ended(code, cpu_ms=None, memory_bytes=None):
    state = "failed" if code else "succeeded"
    return Outcome(state=state, code=code, cpu_ms=cpu_ms, memory_bytes=memory_bytes)


@pytest.mark.parametrize(
    ("outcomes", "cpu_ms", "memory_bytes"),
    [
        pytest.param([ended(0, 30, 180), ended(0, 5, 2)], 35, 180, id="both"),
        pytest.param([ended(0, 30, 180), ended(0, 1)], 31, 180, id="short action"),
        pytest.param([ended(1, 30, 180)], 30, 180, id="nothing to do"),
        pytest.param([ended(0), ended(0, 5, 2)], 5, 2, id="check without figures"),
        pytest.param([ended(0, 30, 180), ended(0)], None, None, id="action without figures"),
    ],
)
async def test_a_check_counts_in_the_figures_of_its_run(outcomes, cpu_ms, memory_bytes):
    remaining = iter(outcomes)

    async def call(_request, _sink):
        return next(remaining)

    command = CommandAction(argv=("true",))
    worker = Worker(call, None, None, None, asyncio.Event())
    outcome = await perform(worker, assignment(command), command, None)
    assert outcome.cpu_ms == cpu_ms
    assert outcome.memory_bytes == memory_bytes


def test_a_wait_for_the_lease_does_not_count_for_min_duration():
    async def story():
        call = mock.AsyncMock(side_effect=[*[LeaseInDoubt] * 20, ended(0)])
        worker = Worker(call, None, None, SimClock(0), asyncio.Event())
        work = assignment(CommandAction(argv=("true",)))
        return await perform(worker, work, None, Expect(min_duration_s=1))

    assert virtually(story()).reason == "expect"
