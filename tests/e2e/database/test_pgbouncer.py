"""One node behind PgBouncer: a crash, a wrong clock, and a mode that Everbell can't use."""

import time
from contextlib import closing

import pytest

from support.processes.nodes import FAST_NODE, STEADY_NODE, until
from support.processes.shifted_clock import ShiftedClock
from support.proof import record
from support.servers.pgbouncer import PgBouncer, pgbouncer
from support.servers.postgres_server import OTHER_MACHINE

pytestmark = [pytest.mark.e2e, pytest.mark.requires("pgbouncer"), pytest.mark.timeout(240)]

MODES = ["session", "transaction"]
HOUR_S = 3600
LONGER_THAN_LEASE_S = 3


def create_tick(node, log):
    """Create a job that logs a start every second, with the right time."""
    argv = ["env", "-u", "LD_PRELOAD", *record.command(log)]
    action = {"kind": "command", "argv": argv}
    node.make("/api/v1/jobs", {"name": "tick", "schedule": "@every 1s", "action": action})


def starts(log):
    return [line for line in record.read(log) if line.kind == "start"]


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("mode", MODES)
def test_a_node_runs_jobs_through_the_pooler_also_after_it_was_killed(
    new_node, postgres_server, mode
):
    with pgbouncer(postgres_server, f"pool_mode = {mode}") as url:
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


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("mode", MODES)
def test_a_node_that_is_an_hour_ahead_warns_and_starts_nothing_early(
    new_node, postgres_server, tmp_path, mode
):
    log = tmp_path / "outside.log"
    clock = ShiftedClock(tmp_path)
    clock.set_ahead(HOUR_S)
    # The server sees a client on its own machine: the pooler. Only the node knows that it's remote.
    with closing(PgBouncer(postgres_server, f"pool_mode = {mode}", host=OTHER_MACHINE)) as pooler:
        node = new_node(config=f'{STEADY_NODE}\n[database]\nurl = "{pooler.url}"\n')
        with pytest.MonkeyPatch.context() as patch:
            for name, value in clock.variables.items():
                patch.setenv(name, value)
            node.start()

        create_tick(node, log)
        until(lambda: len(starts(log)) >= 2, 20, "the job runs")
        _, readiness = node.call("GET", "/readyz")

    assert [start.run for start in starts(log) if start.at_us < start.key.slot_us] == []
    assert readiness["data"]["notes"][0].startswith("clock: off by +3")


@pytest.mark.parametrize("mode", MODES)
def test_a_running_node_waits_while_the_pooler_is_in_statement_mode(
    new_node, postgres_server, tmp_path, mode
):
    log = tmp_path / "outside.log"
    with closing(PgBouncer(postgres_server, f"pool_mode = {mode}")) as pooler:
        node = new_node(config=f'{FAST_NODE}\n[database]\nurl = "{pooler.url}"\n')
        node.start()
        create_tick(node, log)
        until(lambda: starts(log), 20, "the job runs")

        # The node says what is wrong, and outlasts its lease.
        pooler.restart("pool_mode = statement")
        until(lambda: "statement mode" in node.log(), 10, "the node names the mode")
        time.sleep(LONGER_THAN_LEASE_S)
        assert node.process.poll() is None, node.log()

        # The same process continues.
        pooler.restart(f"pool_mode = {mode}")
        repaired_us = record.now_us()
        until(lambda: starts(log)[-1].key.slot_us > repaired_us, 20, "the job runs again")
        assert node.stop() == 0
