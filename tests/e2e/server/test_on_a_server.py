"""A node that was started as systemd starts it: with a PATH that lacks its environment."""

import os

from support.processes import program
from support.processes.nodes import until


def test_a_job_can_call_everbell_and_a_failed_run_is_logged(new_node):
    node = new_node()
    env = {**os.environ, "PATH": "/usr/bin:/bin"}
    with (node.directory / "node.log").open("ab") as log:
        node.process = program.start(["start"], node.directory, env, log)
    until(node.ready, 20, "the node is ready")
    node.cli(
        "job", "create", "own", "--retries", "1", "--", "sh", "-c", "everbell --version; exit 4"
    )
    assert node.cli("job", "run", "own", "--wait", check=False).startswith("everbell ")
    assert node.log().count("of job 'own' failed: exit code 4") == 1
