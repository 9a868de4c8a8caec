from typing import get_args

import pytest

from everbell.config.schema import Settings
from everbell.domain.job import Action
from everbell.domain.jobs.kinds import KINDS
from everbell.executors.registry import build_executors
from everbell.telemetry.clock import SystemClock


def test_every_action_has_a_kind_and_an_executor():
    assert [kind.record for kind in KINDS] == list(get_args(Action))
    assert set(build_executors(Settings(), SystemClock(), "0")) == {kind.name for kind in KINDS}


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)
def test_a_kind_names_only_fields_of_its_record(kind):
    named = {*kind.masked, *kind.secret_fields, *kind.parameters.values()}
    assert named <= set(kind.record.__struct_fields__)
