"""Nodes and commands beside an rqlite or a Redis that accepts connections and never answers."""

import signal
import socket
from contextlib import closing
from functools import partial

import pytest

from support.effort import deep_except
from support.processes import program
from support.processes.nodes import until
from support.servers.redis_server import RedisServer
from support.servers.rqlite_cluster import RqliteCluster

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(300)]
DEFAULTS = '[server]\nhost = "127.0.0.1"\nport = {port}\n'
CONTINUE_S = 15
COMMANDS = [("job", "list"), ("job", "run", "tick"), ("status",), ("doctor",)]


def start_ticking(node):
    """Start the node, with a job that adds a line to a file every second."""
    node.start()
    action = {"kind": "command", "argv": ["sh", "-c", f"echo >> {node.directory}/ticks"]}
    node.make("/jobs", {"name": "tick", "schedule": "@every 1s", "action": action})
    await_ticks(node)


def await_ticks(node):
    """Wait for more runs than the node can have claimed in advance."""
    ticks = node.directory / "ticks"
    ticks.write_text("")
    until(lambda: len(ticks.read_text()) >= 3, CONTINUE_S, "jobs continue")


def run_commands(node):
    for words in COMMANDS:
        done = program.run(words, node.directory)
        # `status` and `doctor` may report the silent server with exit code 1.
        assert done.returncode in ({0} if words[0] == "job" else {0, 1}), done.stderr
        assert done.stdout or words[0] == "job", done.stderr


def freeze_first_rqlite(new_node, *, is_leader):
    with closing(RqliteCluster(3, steady=True)) as cluster:
        leader = until(cluster.leader, 10, "a leader")
        followers = [member for member in cluster.nodes if member is not leader]
        members = [leader, *followers] if is_leader else [*followers, leader]
        url = "rqlite://" + ",".join(member.http for member in members)
        node = new_node(config=DEFAULTS + f'[database]\nurl = "{url}"\n')
        start_ticking(node)
        members[0].process.send_signal(signal.SIGSTOP)
        await_ticks(node)
        run_commands(node)
        assert node.stop() == 0
        node.start()
        await_ticks(node)


def start_with_silent_redis(new_node):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        node = new_node(config=DEFAULTS + f'[redis]\naddr = "{address}"\n')
        start_ticking(node)
        run_commands(node)
        assert node.stop() == 0


def freeze_redis(new_node):
    with closing(RedisServer()) as redis:
        node = new_node(config=DEFAULTS + f'[redis]\naddr = "{redis.addr}"\n')
        start_ticking(node)
        redis.freeze()
        await_ticks(node)
        run_commands(node)


# The contract tests of rqlite and Redis cover the later faults at less cost.
FAULTS = {
    "silent-redis": start_with_silent_redis,
    "frozen-redis": freeze_redis,
    "frozen-rqlite-follower": partial(freeze_first_rqlite, is_leader=False),
    "frozen-rqlite-leader": partial(freeze_first_rqlite, is_leader=True),
}


@pytest.mark.parametrize("fault", deep_except(["silent-redis"], among=FAULTS))
def test_jobs_continue_and_commands_answer(new_node, fault):
    FAULTS[fault](new_node)
