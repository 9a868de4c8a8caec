"""A node behind PgBouncer in session mode."""

from __future__ import annotations

from support.processes.nodes import STEADY_NODE, until
from support.servers.pgbouncer import pgbouncer


def test_a_node_runs_jobs_through_the_pooler_also_after_it_was_killed(new_node, postgres_server):
    with pgbouncer(postgres_server, "pool_mode = session") as url:
        node = new_node(config=f'{STEADY_NODE}\n[database]\nurl = "{url}"\n')
        node.start()
        node.cli("job", "create", "hello", "--", "echo", "hi")
        assert "hi" in node.cli("job", "run", "hello", "--wait")
        node.kill()
        node.start()
        node.cli("job", "edit", "hello", "--every", "1s")
        until(lambda: len(node.runs("&state=succeeded")) >= 3, 20, "planned runs succeed")
        assert node.stop() == 0
        node.cli("verify")
