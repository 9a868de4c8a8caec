"""Nodes and commands beside an rqlite or a Redis that accepts connections and never answers."""

import signal
import socket
import time
from contextlib import closing

import pytest

from support import program
from support.effort import EFFORT
from support.nodes import until
from support.redis_server import RedisServer
from support.rqlite_cluster import RqliteCluster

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
    begun = time.monotonic()
    until(lambda: len(ticks.read_text()) >= 3, CONTINUE_S, "jobs continue")
    print(f"three runs took {time.monotonic() - begun:.1f} s")


def run_commands(node):
    for words in COMMANDS:
        begun = time.monotonic()
        done = program.run(words, node.directory)
        print(f"{words} took {time.monotonic() - begun:.1f} s")
        # `status` and `doctor` may report the silent server with exit code 1.
        assert done.returncode in ({0} if words[0] == "job" else {0, 1}), done.stderr
        assert done.stdout or words[0] == "job", done.stderr


@pytest.mark.parametrize("frozen", ["follower", "leader"] if EFFORT > 1 else ["follower"])
def test_the_first_rqlite_of_the_url_freezes(new_node, frozen):
    with closing(RqliteCluster(3, steady=True)) as cluster:
        leader = until(cluster.leader, 10, "a leader")
        followers = [member for member in cluster.nodes if member is not leader]
        members = [leader, *followers] if frozen == "leader" else [*followers, leader]
        url = "rqlite://" + ",".join(member.http for member in members)
        node = new_node(config=DEFAULTS + f'[database]\nurl = "{url}"\n')
        start_ticking(node)
        members[0].process.send_signal(signal.SIGSTOP)
        await_ticks(node)
        node.cli("job", "list")
        if EFFORT > 1:
            run_commands(node)
            assert node.stop() == 0
            node.start()
            await_ticks(node)


def test_redis_is_silent_at_the_start(new_node):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        node = new_node(config=DEFAULTS + f'[redis]\naddr = "{address}"\n')
        start_ticking(node)
        run_commands(node)
        assert node.stop() == 0


def test_redis_freezes(new_node):
    with closing(RedisServer()) as redis:
        node = new_node(config=DEFAULTS + f'[redis]\naddr = "{redis.addr}"\n')
        start_ticking(node)
        redis.freeze()
        await_ticks(node)
        if EFFORT > 1:
            run_commands(node)
