"""A JavaScript program written for Scheduler0 against a real node."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from support.nodes import NodeProcess, until

pytestmark = pytest.mark.timeout(400)

CLIENT = Path(__file__).parent / "seed_client"


def _run_program(node: NodeProcess, source: Path, log: Path, spec: str) -> subprocess.Popen[bytes]:
    environment = {
        **os.environ,
        "NODE_PATH": str(CLIENT / "node_modules"),
        "API_ENDPOINT": f"http://127.0.0.1:{node.port}",
        "API_KEY": node.headers["x-api-key"],
        "API_SECRET": node.headers["x-secret-key"],
        "SPEC": spec,
    }
    with log.open("wb") as out:
        return subprocess.Popen(
            ["node", str(source)], cwd=CLIENT, env=environment, stdout=out, stderr=out
        )


def test_a_client_of_scheduler0_is_called_back(
    new_node: Callable[..., NodeProcess], tmp_path: Path
) -> None:
    node = new_node()
    node.start()
    log = tmp_path / "program.log"
    program = _run_program(node, CLIENT / "program.js", log, "@every 1s")
    try:
        until(lambda: log.read_text().count("called") >= 3, 20, "three callbacks")
    finally:
        program.kill()
        program.wait(60)
    slots = [line.split()[1] for line in log.read_text().splitlines() if "called" in line]
    assert len(set(slots)) == len(slots)
