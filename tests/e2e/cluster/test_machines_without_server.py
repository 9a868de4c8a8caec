"""Three machines without a database server: broken in many ways, judged from outside."""

import random
from contextlib import closing
from pathlib import Path

import pytest

from support.proof.machine_faults import MachineBreaker
from support.proof.machines import Machines

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(600)]


@pytest.mark.deep
def test_no_fault_of_machines_loses_or_doubles_a_run(tmp_path: Path) -> None:
    with closing(Machines(tmp_path / "cluster", proxied=True, steady=True)) as machines:
        machines.start()
        machines.create(calls=1)
        machines.quiet(1)
        breaker = MachineBreaker(machines, random.Random(1))
        for kind in breaker.faults:
            breaker.cause(kind)
        machines.judge()
