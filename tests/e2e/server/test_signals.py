"""Signals at the worst moments, and notifications to a supervisor."""

import os
import signal
import socket
import subprocess
import sys
import textwrap
from collections.abc import Callable
from pathlib import Path

import pytest

from support.processes.nodes import STEADY_NODE, NodeProcess, until

pytestmark = pytest.mark.timeout(240)
Make = Callable[..., NodeProcess]

# Sends itself a signal inside one step of the start, where nothing else could meet it reliably.
STRIKE = textwrap.dedent("""
    import os, signal, sys
    from everbell.bootstrap import storage
    from everbell.serving import server as serving
    from everbell.engine.node import NodeEngine

    def strike(owner, name):
        real = getattr(owner, name)
        async def struck(*args, **kwargs):
            os.kill(os.getpid(), signal.SIGTERM)
            return await real(*args, **kwargs)
        setattr(owner, name, struck)

    {strike}
    from everbell.cli.main import main
    main(["start"])
""")


@pytest.mark.parametrize(
    "strike",
    [
        "strike(storage, 'open_store')",
        "strike(NodeEngine, 'start')",
        "strike(serving.Server, 'startup')",
    ],
)
def test_a_signal_during_the_start_ends_the_node_in_good_order(new_node: Make, strike: str) -> None:
    node = new_node()
    done = subprocess.run(
        [sys.executable, "-c", STRIKE.format(strike=strike)],
        cwd=node.directory, capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    assert "shutting down" in done.stderr
    assert "left" in node.cli("node", "list")


def test_systemd_is_notified_when_the_node_is_ready_and_when_it_stops(
    new_node: Make, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as ear:
        ear.settimeout(20)
        ear.bind(str(tmp_path / "notify"))
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        monkeypatch.setenv("WATCHDOG_USEC", "400000")
        node = new_node()
        node.start()
        heard = [ear.recv(200)]
        while heard.count(b"WATCHDOG=1") < 3:
            heard.append(ear.recv(200))
        assert node.stop() == 0
        ear.settimeout(0.2)
        while True:
            try:
                heard.append(ear.recv(200))
            except TimeoutError:
                break
    first_words = [words.partition(b"\n")[0] for words in heard]
    assert first_words.count(b"READY=1") == 1
    assert first_words.count(b"STOPPING=1") == 1


def test_logrotate_may_move_the_file_of_a_daemon(new_node: Make) -> None:
    node = new_node()
    with (node.directory / "everbell.toml").open("a") as config:
        config.write('\n[log]\nfile = "own.log"\n')
    node.start()
    log, moved = node.directory / "own.log", node.directory / "own.log.1"
    log.rename(moved)
    assert node.process is not None
    os.kill(node.process.pid, signal.SIGHUP)
    until(log.exists, 10, "the file is reopened")
    until(node.ready, 10, "the node continues")
    assert node.stop() == 0
    assert "shutting down" in log.read_text()
    assert "listening on" in moved.read_text()


def busy(new_node: Make) -> NodeProcess:
    """Return a node that runs a job which takes longer than the test."""
    node = new_node(config=STEADY_NODE.replace("shutdown_grace = 3.0", "shutdown_grace = 120"))
    node.start()
    started = node.directory / "started"
    argv = ["sh", "-c", 'touch "$0"; exec sleep 120', str(started)]
    job = node.make("/jobs", {"name": "long", "action": {"kind": "command", "argv": argv}})
    node.make(f"/jobs/{job['id']}/runs", {})
    until(started.exists, 20, "the run has begun")
    return node


def test_a_second_ctrl_c_ends_the_node_at_once(new_node: Make) -> None:
    node = busy(new_node)
    assert node.process is not None
    node.process.send_signal(signal.SIGINT)
    until(lambda: "press Ctrl-C again to stop at once" in node.log(), 20, "it says so")
    assert node.process.poll() is None, "the run has some seconds to end"
    node.process.send_signal(signal.SIGINT)
    assert node.process.wait(60) == -signal.SIGINT


def test_everbell_stop_ends_a_node_of_its_directory(new_node: Make) -> None:
    node = new_node()
    other = node.sibling()
    try:
        for one in (node, other):
            one.start()
        assert node.process is not None
        node.cli("stop", check=False)
        assert node.process.poll() is None, "there are two: one has to be named"
        node.cli("stop", f"{socket.gethostname()}:{node.port}")
        assert node.process.wait(60) == 0
        until(other.ready, 10, "the other node continues")
        node.cli("stop")
        assert other.process is not None
        assert other.process.wait(60) == 0
    finally:
        other.close()
