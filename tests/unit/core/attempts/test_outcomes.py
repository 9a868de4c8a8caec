"""When a run that a shutdown has cut off is repeated."""

import pytest

from everbell.core.attempts.outcomes import decide_after_attempt
from everbell.domain.attempts.retries import Defaults
from everbell.domain.jobs.policies import Retry
from everbell.domain.run import Outcome, Run, RunKey
from everbell.domain.times import US
from everbell.stores.sqlite import SqliteStore
from support.contracts import making
from support.contracts.making import NOW

DEFAULTS = Defaults(http_timeout_s=30, process_timeout_s=0, retry=Retry(), max_crashes=3)


@pytest.mark.parametrize(
    ("lingers", "wait_s"),
    [pytest.param(False, 0, id="work has ended"), pytest.param(True, 5, id="work was given up")],
)
async def test_a_repeat_waits_only_for_work_that_ends_with_the_process(lingers, wait_s):
    job = await making.add_job(SqliteStore.in_memory())
    run = Run(key=RunKey(NOW, job.id), project_id=1, version=1, state="running")
    outcome = Outcome(state="cancelled", lingers=lingers)

    decision = decide_after_attempt(run, outcome, job, DEFAULTS, NOW, stopped="node_stopped")

    assert decision.next_due_us == NOW + wait_s * US
