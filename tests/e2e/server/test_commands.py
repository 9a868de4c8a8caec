"""Commands that only read ask the node that runs here."""

import stat
from collections.abc import Callable

import pytest

from support.processes import program
from support.processes.nodes import NodeProcess

pytestmark = pytest.mark.timeout(240)


def test_a_node_answers_its_user(new_node: Callable[..., NodeProcess]) -> None:
    node = new_node()
    node.start()
    node.make("/api/v1/jobs", {"name": "hello", "action": {"kind": "command", "argv": ["true"]}})
    [path] = node.directory.glob("*-api")
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    secrets = node.directory / ".everbell"
    hidden = secrets.rename(node.directory / "hidden")
    # Without the secrets, nothing but the node can answer.
    assert "hello" in node.cli("job", "list")
    hidden.rename(secrets)
    node.kill()
    assert "hello" in node.cli("job", "list"), "of the database, past the socket that was left"
    node.start()
    secrets.rename(hidden)
    assert "hello" in node.cli("job", "list")
    hidden.rename(secrets)
    assert node.stop() == 0
    assert not path.exists()


def test_everyday_scripts_get_hints(new_node: Callable[..., NodeProcess]) -> None:
    node = new_node()
    node.start()
    script = node.directory / "windows.sh"
    script.write_bytes(b"#!/bin/sh\r\ntrue\r\n")
    script.chmod(0o755)
    node.cli("job", "create", "windows", "--", str(script))
    node.cli("job", "run", "windows", "--wait", check=False)
    assert "Windows line ends" in program.run(["logs", "windows"], node.directory).stderr
