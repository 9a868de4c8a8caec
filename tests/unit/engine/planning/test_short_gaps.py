"""With the misfire policy `latest`, a short gap is not reported, whatever the job's runs do."""

from types import SimpleNamespace

import pytest

from everbell.domain.alerts.outages import SHORT_US
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.jobs.definition import Definition
from everbell.domain.ledger.decision import DueJob
from everbell.domain.ledger.planner import PlannerOptions, plan
from everbell.domain.times import US
from everbell.engine.planning.missed_slots import _catches_up

NOW_US = 1_800_000_000 * US
OPTIONS = PlannerOptions(look_ahead_us=US, grace_us=US)
DEFINITION = Definition(name="tick", action=CommandAction(argv=("true",)), schedule="*/2 * * * * *")


@pytest.mark.parametrize(
    "runs", [{"active": 0}, {"active": 1}, {"active": 1, "waiting": 1}, {"active": 0, "queued": 1}]
)
@pytest.mark.parametrize("gap_us", [38 * US, SHORT_US + 2 * US])
def test_only_the_length_of_the_gap_decides(runs, gap_us):
    due = DueJob(id=1, version=1, project_id=1, next_slot_us=NOW_US - gap_us, **runs)
    schedule = compile_schedule(DEFINITION, "uuid", 0)
    decision = plan(due, DEFINITION, schedule, NOW_US, OPTIONS).decision
    assert decision.unclaimed_slots[0].state == "missed"
    job = SimpleNamespace(definition=DEFINITION)
    assert _catches_up(job, decision, NOW_US) == (gap_us <= SHORT_US)
