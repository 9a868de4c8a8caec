"""A JavaScript program written for Scheduler0 against a real node."""

from collections.abc import Callable
from pathlib import Path

import pytest

from support.callers.scheduler0 import example_program
from support.processes.nodes import NodeProcess, until

pytestmark = pytest.mark.timeout(400)


def test_a_client_of_scheduler0_is_called_back(
    new_node: Callable[..., NodeProcess], tmp_path: Path
) -> None:
    node = new_node()
    node.start()
    with example_program(node, tmp_path / "program.log") as slots:
        until(lambda: len(slots()) >= 3, 20, "three callbacks")
    assert len(set(slots())) == len(slots())
