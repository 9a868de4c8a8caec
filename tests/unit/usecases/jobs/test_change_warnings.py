"""The notes about a new schedule."""

import pytest
from msgspec.structs import replace

from everbell.domain.advice.schedules import schedule_notes
from everbell.domain.jobs.definition import Definition
from support.virtual.small_cluster import WORK


@pytest.mark.parametrize(
    "text", ["* 3 * * *", "0 8 1-7 * 1", "*/120 * * * *", "0 0 18 ? * 2-6", "0 9 31 * *"]
)
def test_a_trap_is_noted_only_while_it_is_new(text):
    nightly = Definition(name="j", action=WORK, schedule="30 2 * * *", timezone="Europe/Berlin")
    trap = replace(nightly, schedule=text)

    assert schedule_notes(None, trap) != []
    assert schedule_notes(nightly, trap) == schedule_notes(None, trap)
    assert schedule_notes(trap, replace(trap, jitter_s=5)) == []
    assert schedule_notes(trap, nightly) == []
