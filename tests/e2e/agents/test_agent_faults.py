"""Agents behind nginx with TLS, while they and their nodes are killed, paused and cut off."""

import os
import re
import select
import signal
import socket
import socketserver
import threading
from base64 import b64encode
from collections import Counter
from contextlib import ExitStack, closing, suppress
from itertools import takewhile

import pytest

from support.processes import program
from support.processes.agents import AgentProcess, Nginx, as_admin
from support.processes.free_ports import free_port
from support.processes.nodes import FAST_NODE, STEADY_NODE, NodeProcess, until
from support.proof.network import SilentProxy
from support.versions.releases import RELEASES, ReleasedNode

pytestmark = pytest.mark.timeout(400)
LEASE = "[agents]\nlease = 6\n"
SHORT_LEASE = "[agents]\nlease = 3\n"
WITH_AGENTS = next(it for it in RELEASES if it.format)


@pytest.fixture
def stack():
    with ExitStack() as made:
        yield lambda thing: made.enter_context(closing(thing))


def script(text):
    return {"kind": "script", "text": text}


def test_a_command_survives_a_server_that_is_down_for_longer_than_the_lease(stack, tmp_path):
    node = stack(as_admin(NodeProcess(tmp_path / "node", STEADY_NODE + LEASE)))
    node.start()
    nginx = stack(Nginx(tmp_path / "nginx", [node]))
    url = f"https://localhost:{nginx.port}"
    agent = stack(AgentProcess(node, tmp_path / "web1", url, nginx.ca))
    untrusting = {name: value for name, value in agent.env.items() if name != "SSL_CERT_FILE"}
    refused = program.run(["agent", "start", "--server", url], agent.directory, untrusting)
    assert refused.returncode == 7
    assert "set SSL_CERT_FILE" in refused.stderr
    agent.start()
    count, stop = tmp_path / "count", tmp_path / "stop"
    text = f"i=0; until [ -e {stop} ]; do i=$((i+1)); echo $i; echo $i >> {count}; sleep 0.2; done"
    backup = {"name": "backup", "run_on": "host=web1", "delivery": "at_most_once"}
    node.make("/jobs", {**backup, "action": script(text)})
    run = node.make("/jobs/backup/runs", {})["id"]

    def lines():
        return count.read_text().count("\n")

    until(lambda: lines() > 5, 20, "the command runs")
    assert node.stop() == 0
    assert "Traceback" not in node.log()
    node.start()
    node.kill()
    since = lines()
    until(lambda: lines() > since + 40, 30, "the command continues beyond the lease")
    node.start()
    until(lambda: str(since + 40) in node.cli("run", "logs", run).split(), 30, "output arrives")
    stop.touch()
    [done] = until(lambda: node.runs("&state=succeeded"), 30, "the run succeeds")
    assert done["id"] == run
    assert done["attempt"] == 1
    assert node.cli("run", "logs", run) == count.read_text()


def start_commands(node, agent, directory):
    """Start a short and a long command for each delivery; they end when their files exist."""
    runs = {}
    for length in ("short", "long"):
        for delivery in ("at_least_once", "at_most_once"):
            name = f"{agent.name}-{length}-{delivery}"
            text = (
                f"cd {directory}; echo {name} >> starts; until [ -e {length} ]; do sleep 0.2; done"
            )
            job = {"name": name, "run_on": f"host={agent.name}", "delivery": delivery}
            node.make("/jobs", {**job, "action": script(f"{text}; echo done")})
            runs[name] = node.make(f"/jobs/{name}/runs", {})["id"]
    until(lambda: runs.keys() <= set((directory / "starts").read_text().split()), 20, "they run")
    return runs


def test_an_outage_of_the_proxy_costs_no_work(stack, tmp_path):
    node = stack(as_admin(NodeProcess(tmp_path / "node", FAST_NODE + SHORT_LEASE)))
    node.start()
    nginx, runs = stack(Nginx(tmp_path / "nginx", [node])), {}
    for name, release in (("new", None), ("old", WITH_AGENTS)):
        url = f"https://localhost:{nginx.port}"
        agent = stack(AgentProcess(node, tmp_path / name, url, nginx.ca))
        runs |= start_commands(node, agent.start(release=release), tmp_path)
    nginx.close()
    (tmp_path / "short").touch()
    until(lambda: len(set(re.findall(r"a\d+-[0-9a-f]{8}", node.log()))) == 2, 20, "both are dead")
    node.kill()
    node.start()
    assert len(node.runs("&state=running")) == 8
    assert "it waits for that agent" in node.cli("why", "new-long-at_most_once")
    nginx.start()
    until(lambda: len(node.runs("&state=succeeded")) == 4, 30, "the waiting results arrive")
    (tmp_path / "long").touch()
    until(lambda: len(node.runs("&state=succeeded")) == 8, 30, "the other commands end")
    assert sorted((tmp_path / "starts").read_text().split()) == sorted(runs)
    assert {(it["attempt"], it["output_bytes"]) for it in node.runs()} == {(1, len("done\n"))}


@pytest.mark.parametrize("release", [None, WITH_AGENTS], ids=str)
def test_all_output_gets_through_a_proxy_that_refuses_large_requests(stack, tmp_path, release):
    directory = tmp_path / "node"
    # A released node has an administrator's key, and our commands must not upgrade its tables.
    node = stack(ReleasedNode(release, directory) if release else as_admin(NodeProcess(directory)))
    node.start()
    nginx = stack(Nginx(tmp_path / "nginx", [node], most="8k"))
    url = f"https://localhost:{nginx.port}"
    agent = stack(AgentProcess(node, tmp_path / "web1", url, nginx.ca)).start()
    node.make("/jobs", {"name": "count", "run_on": "host=web1", "action": script("seq 30000")})
    run = node.make("/jobs/count/runs", {})["id"]
    until(lambda: node.runs("&state=succeeded"), 30, "the result arrives")
    assert node.cli("run", "logs", run).split() == [str(it) for it in range(1, 30001)]
    assert "answered 413; sending less output" in agent.log()


def test_no_fault_loses_or_doubles_a_run(stack, postgres_server, tmp_path):
    database = f'[database]\nurl = "{postgres_server.url(postgres_server.new_database())}"\n'
    first = stack(as_admin(NodeProcess(tmp_path / "nodes", STEADY_NODE + LEASE + database)))
    second = stack(first.sibling())
    first.start()
    second.start()
    nginx = stack(Nginx(tmp_path / "nginx", [first, second]))
    wire = stack(SilentProxy("127.0.0.1", nginx.port))
    ports = {"killed": nginx.port, "paused": nginx.port, "cut": wire.port}
    killed, paused, _ = agents = [
        stack(
            AgentProcess(
                first, tmp_path / name, f"https://localhost:{port}", nginx.ca, labels=["role=x"]
            )
        )
        for name, port in ports.items()
    ]
    for agent in agents:
        agent.start()
    starts = tmp_path / "starts"
    note = f'echo "$EVERBELL_JOB $EVERBELL_RUN_ID $EVERBELL_ATTEMPT" >> {starts}; sleep 2.5'
    for name, run_on, delivery in (
        ("once", "each role=x", "at_most_once"),
        ("again", "each role=x", "at_least_once"),
        ("any", "role=x", "at_most_once"),
    ):
        fields = {"schedule": "@every 2s", "overlap": "allow", "action": script(note)}
        first.make("/jobs", {"name": name, "run_on": run_on, "delivery": delivery, **fields})

    def all_work(node):
        names = [f"{job}@{it.name}" for job in ("once", "again") for it in agents]
        before = Counter(it["job"] for it in node.runs("&state=succeeded"))

        def has_more():
            return set(names) <= set(
                Counter(it["job"] for it in node.runs("&state=succeeded")) - before
            )

        until(has_more, 40, "every agent completes runs")

    def states():
        return {it["name"]: it["state"] for it in first.call("GET", "/agents")[1]["data"]}

    all_work(first)
    killed.close()
    killed.start()  # at once, without waiting for its lease
    paused.send(signal.SIGSTOP)
    wire.mode = "silent"
    until(lambda: "once@killed" in {it["job"] for it in first.runs("&state=lost")}, 30, "a loss")
    until(lambda: states()["paused"] == states()["cut"] == "offline", 30, "both are offline")
    paused.send(signal.SIGCONT)
    wire.mode = "open"
    second.kill()
    all_work(first)
    assert not {"once@paused", "once@cut"} & {it["job"] for it in first.runs("&state=lost")}
    second.start()
    os.kill(first.process.pid, signal.SIGSTOP)
    until(lambda: second.runs("&state=running"), 20, "the other node answers")
    first.kill()
    all_work(second)

    second.make("/holds", {"scope": "all"})
    until(lambda: not second.runs("&state=claimed,running"), 40, "all runs have ended")
    assert second.call("GET", "/verify")[1]["data"]["unexplained"] == 0
    started = [tuple(line.split()) for line in starts.read_text().splitlines()]
    assert len(started) == len(set(started)), "an attempt started twice"
    strict = [run for job, run, _ in started if not job.startswith("again")]
    assert len(strict) == len(set(strict)), "an at_most_once run started twice"
    succeeded = second.runs("&state=succeeded")
    assert {(it["job"], it["id"], str(it["attempt"])) for it in succeeded} <= set(started)
    assert any(it["attempt"] > 1 for it in succeeded), "no run was taken over"
    assert "Traceback" not in first.log() + "".join(it.log() for it in agents)


def test_an_agent_reaches_its_server_through_a_proxy(stack, tmp_path):
    node = stack(as_admin(NodeProcess(tmp_path / "node")))
    node.start()
    nginx, heads = stack(Nginx(tmp_path / "nginx", [node])), []

    class Tunnel(socketserver.BaseRequestHandler):
        def handle(self):
            with self.request.makefile("rb") as lines:
                heads.append(b"".join(takewhile(bytes.strip, lines)))
            with socket.create_connection(("127.0.0.1", nginx.port)) as far, suppress(OSError):
                self.request.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
                other = {far: self.request, self.request: far}
                while data := (ready := select.select(other, [], [])[0][0]).recv(65536):
                    other[ready].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Tunnel) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        # Nothing listens on this port, so only the proxy leads to the server.
        agent = AgentProcess(node, tmp_path / "web1", f"https://localhost:{free_port()}", nginx.ca)
        agent.env = {k: v for k, v in agent.env.items() if not k.lower().endswith("_proxy")}
        agent.env["HTTPS_PROXY"] = f"http://me:p%40ss@127.0.0.1:{proxy.server_address[1]}"
        with closing(agent), ExitStack() as end:
            end.callback(proxy.shutdown)
            agent.start()
    assert heads[0].startswith(b"CONNECT localhost:")
    assert b"Proxy-Authorization: Basic " + b64encode(b"me:p@ss") in heads[0]
