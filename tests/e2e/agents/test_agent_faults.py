"""Agents behind nginx with TLS, while they and their nodes are killed, paused and cut off.

All processes are real. A node declares an agent dead if it hears nothing for the agent's *lease*.
``until(condition, seconds, what)`` is also a check: it fails with ``what`` if it times out.
"""

import os
import re
import select
import signal
import socket
import socketserver
import threading
from base64 import b64encode
from collections import Counter, namedtuple
from contextlib import ExitStack, closing, suppress
from itertools import takewhile

import pytest

from everbell.cli.messages import EXIT_UNREACHABLE
from support.processes import program
from support.processes.agents import AgentProcess, Nginx, as_admin
from support.processes.free_ports import free_port
from support.processes.nodes import FAST_NODE, STEADY_NODE, NodeProcess, until
from support.proof.network import SilentProxy
from support.versions.releases import PREVIOUS, ReleasedNode

pytestmark = pytest.mark.timeout(400)
LEASE_OF_6_S = "[agents]\nlease = 6\n"
LEASE_OF_3_S = "[agents]\nlease = 3\n"


@pytest.fixture
def close_later():
    """Returns its argument, and closes it at the end of the test."""
    with ExitStack() as stack:
        yield lambda thing: stack.enter_context(closing(thing))


def script(text):
    return {"kind": "script", "text": text}


def agent_behind(nginx, node, directory):
    """Add an agent, named after its directory, that reaches the node through nginx."""
    return AgentProcess(node, directory, f"https://localhost:{nginx.port}", nginx.ca)


def test_an_agent_connects_only_once_it_trusts_the_certificate(close_later, tmp_path):
    node = close_later(as_admin(NodeProcess(tmp_path / "node")))
    node.start()
    nginx = close_later(Nginx(tmp_path / "nginx", [node]))
    agent = close_later(agent_behind(nginx, node, tmp_path / "web1"))
    without_ca = {name: value for name, value in agent.env.items() if name != "SSL_CERT_FILE"}

    refused = program.run(["agent", "start", "--server", agent.url], agent.directory, without_ca)

    assert refused.returncode == EXIT_UNREACHABLE
    assert "set SSL_CERT_FILE" in refused.stderr
    agent.start()  # with the variable; this waits until it is connected


def test_a_command_survives_a_server_that_is_down_for_longer_than_the_lease(close_later, tmp_path):
    node = close_later(as_admin(NodeProcess(tmp_path / "node", STEADY_NODE + LEASE_OF_6_S)))
    node.start()
    nginx = close_later(Nginx(tmp_path / "nginx", [node]))
    close_later(agent_behind(nginx, node, tmp_path / "web1")).start()

    # A command counts up every 0.2 s, in its output and in a file, until the file `stop` exists.
    copy, stop = tmp_path / "count", tmp_path / "stop"
    text = f"i=0; until [ -e {stop} ]; do i=$((i+1)); echo $i; echo $i >> {copy}; sleep 0.2; done"
    backup = {"name": "backup", "run_on": "host=web1", "delivery": "at_most_once"}
    node.make("/jobs", {**backup, "action": script(text)})
    run_id = node.make("/jobs/backup/runs", {})["id"]

    def count():
        return copy.read_text().count("\n")

    until(lambda: count() > 5, 20, "the command runs")

    # The node shuts down cleanly, and starts again.
    assert node.stop() == 0
    assert "Traceback" not in node.log()
    node.start()

    # The node is killed. The command continues for 40 more numbers, which take 8 s.
    node.kill()
    after_lease = count() + 40
    until(lambda: count() > after_lease, 30, "the command continues beyond the lease")

    # The node comes back, and receives the output that it has missed.
    node.start()
    until(lambda: str(after_lease) in node.cli("run", "logs", run_id).split(), 30, "output arrives")

    # The first attempt succeeds, with all of its output.
    stop.touch()
    [done] = until(lambda: node.runs("&state=succeeded"), 30, "the run succeeds")
    assert done["id"] == run_id
    assert done["attempt"] == 1
    assert node.cli("run", "logs", run_id) == copy.read_text()


def start_four_commands(node, agent, directory):
    """Start a short and a long command for each delivery, and return the names of their jobs.

    Each adds its name to `starts`, waits for the file `short` or `long`, and prints "done".
    """
    names = []
    for length in ("short", "long"):
        for delivery in ("at_least_once", "at_most_once"):
            name = f"{agent.name}-{length}-{delivery}"
            text = (
                f"cd {directory}; echo {name} >> starts; until [ -e {length} ]; do sleep 0.2; done"
            )
            job = {"name": name, "run_on": f"host={agent.name}", "delivery": delivery}
            node.make("/jobs", {**job, "action": script(f"{text}; echo done")})
            node.make(f"/jobs/{name}/runs", {})
            names.append(name)
    until(lambda: set(names) <= set((directory / "starts").read_text().split()), 20, "they run")
    return names


def agents_declared_dead(node):
    """Return the ids of agents in the node's log, as in "lost 1 node: a1-0f3c9b2e-..."."""
    return set(re.findall(r"a\d+-[0-9a-f]{8}", node.log()))


def test_an_outage_of_the_proxy_costs_no_work(close_later, tmp_path):
    node = close_later(as_admin(NodeProcess(tmp_path / "node", FAST_NODE + LEASE_OF_3_S)))
    node.start()
    nginx = close_later(Nginx(tmp_path / "nginx", [node], has_key_usage=True))

    # An agent of this version and one of the previous release run eight commands in all.
    jobs = []
    for name, release in (("new", None), ("old", PREVIOUS)):
        agent = close_later(agent_behind(nginx, node, tmp_path / name))
        agent.start(release=release)
        jobs += start_four_commands(node, agent, tmp_path)

    # The proxy stops. The four short commands end meanwhile, and both leases expire.
    nginx.close()
    (tmp_path / "short").touch()
    until(lambda: len(agents_declared_dead(node)) == 2, 20, "both are dead")

    # Even after its own restart, the node gives up none of the runs, and says why.
    node.kill()
    node.start()
    assert len(node.runs("&state=running")) == 8
    assert "it waits for that agent" in node.cli("why", "new-long-at_most_once")

    # The proxy comes back. The results of the short commands arrive, and then the long ones end.
    nginx.start()
    until(lambda: len(node.runs("&state=succeeded")) == 4, 30, "the waiting results arrive")
    (tmp_path / "long").touch()
    until(lambda: len(node.runs("&state=succeeded")) == 8, 30, "the other commands end")

    # Each command has started once, and its output is complete.
    started_jobs = (tmp_path / "starts").read_text().split()
    assert sorted(started_jobs) == sorted(jobs)
    for run in node.runs():
        assert run["attempt"] == 1, run["job"]
        assert run["output_bytes"] == len("done\n"), run["job"]


@pytest.mark.parametrize("release", [None, PREVIOUS], ids=str)
def test_all_output_gets_through_a_proxy_that_refuses_large_requests(
    close_later, tmp_path, release
):
    directory = tmp_path / "node"
    # A released node has an administrator's key, and our commands must not upgrade its tables.
    node = ReleasedNode(release, directory) if release else as_admin(NodeProcess(directory))
    close_later(node).start()
    nginx = close_later(Nginx(tmp_path / "nginx", [node], most="8k"))
    agent = close_later(agent_behind(nginx, node, tmp_path / "web1")).start()

    node.make("/jobs", {"name": "count", "run_on": "host=web1", "action": script("seq 30000")})
    run_id = node.make("/jobs/count/runs", {})["id"]
    until(lambda: node.runs("&state=succeeded"), 30, "the result arrives")

    all_numbers = [str(number) for number in range(1, 30001)]
    assert node.cli("run", "logs", run_id).split() == all_numbers
    assert "answered 413; sending less output" in agent.log()


Start = namedtuple("Start", ["job", "run_id", "attempt"])


def add_busy_jobs(node, starts_file):
    """Add jobs that are always running, and that write each ``Start`` to a file.

    "once" and "again" run on each agent, under names like "once@paused". "any" runs on one agent.
    """
    text = f'echo "$EVERBELL_JOB $EVERBELL_RUN_ID $EVERBELL_ATTEMPT" >> {starts_file}; sleep 2.5'
    fields = {"schedule": "@every 2s", "overlap": "allow", "action": script(text)}
    for name, run_on, delivery in (
        ("once", "each role=x", "at_most_once"),
        ("again", "each role=x", "at_least_once"),
        ("any", "role=x", "at_most_once"),
    ):
        node.make("/jobs", {"name": name, "run_on": run_on, "delivery": delivery, **fields})


def runs_by_job(node, state):
    return Counter(run["job"] for run in node.runs(f"&state={state}"))


def wait_until_all_agents_work(node, agents):
    """Wait for one more successful run of "once" and of "again" on each agent."""
    jobs = [f"{job}@{agent.name}" for job in ("once", "again") for agent in agents]
    before = runs_by_job(node, "succeeded")

    def has_each_job_succeeded_again():
        now = runs_by_job(node, "succeeded")
        return all(now[job] > before[job] for job in jobs)

    until(has_each_job_succeeded_again, 40, "every agent completes runs")


def offline_agents(node):
    _, response = node.call("GET", "/agents")
    return {agent["name"] for agent in response["data"] if agent["state"] == "offline"}


def duplicates(items):
    return [item for item, count in Counter(items).items() if count > 1]


def test_no_fault_loses_or_doubles_a_run(close_later, postgres_server, tmp_path):
    # Two nodes share a database and a proxy.
    database = f'[database]\nurl = "{postgres_server.url(postgres_server.new_database())}"\n'
    settings = STEADY_NODE + LEASE_OF_6_S + database
    first = close_later(as_admin(NodeProcess(tmp_path / "nodes", settings)))
    second = close_later(first.sibling())
    first.start()
    second.start()
    nginx = close_later(Nginx(tmp_path / "nginx", [first, second]))

    # Three busy agents are named after their faults. The network of "cut" can go silent.
    def add_agent(name, port):
        url = f"https://localhost:{port}"
        return close_later(AgentProcess(first, tmp_path / name, url, nginx.ca, labels=["role=x"]))

    network_of_cut = close_later(SilentProxy("127.0.0.1", nginx.port))
    killed = add_agent("killed", nginx.port)
    paused = add_agent("paused", nginx.port)
    agents = [killed, paused, add_agent("cut", network_of_cut.port)]
    for agent in agents:
        agent.start()
    add_busy_jobs(first, tmp_path / "starts")
    wait_until_all_agents_work(first, agents)

    # Each agent has its fault. The killed one restarts at once, without waiting for its lease.
    killed.close()
    killed.start()
    paused.send(signal.SIGSTOP)
    network_of_cut.mode = "silent"

    # The killed agent's at_most_once run is marked as lost, and the other two go offline.
    until(lambda: "once@killed" in runs_by_job(first, "lost"), 30, "a loss")
    until(lambda: {"paused", "cut"} <= offline_agents(first), 30, "both are offline")

    # Those two come back while the second node is killed. They have lost no run.
    paused.send(signal.SIGCONT)
    network_of_cut.mode = "open"
    second.kill()
    wait_until_all_agents_work(first, agents)
    lost_runs = runs_by_job(first, "lost")
    assert lost_runs["once@paused"] == 0
    assert lost_runs["once@cut"] == 0

    # The second node comes back, and takes over when the first is paused and then killed.
    second.start()
    os.kill(first.process.pid, signal.SIGSTOP)
    until(lambda: second.runs("&state=running"), 20, "the other node answers")
    first.kill()
    wait_until_all_agents_work(second, agents)

    # A global hold lets all runs end. The history then accounts for every slot.
    second.make("/holds", {"scope": "all"})
    until(lambda: not second.runs("&state=claimed,running"), 40, "all runs have ended")
    _, verification = second.call("GET", "/verify")
    assert verification["data"]["unexplained"] == 0

    # No attempt has started twice, and no at_most_once run has had two attempts.
    starts = [Start(*line.split()) for line in (tmp_path / "starts").read_text().splitlines()]
    at_most_once_runs = [start.run_id for start in starts if not start.job.startswith("again")]
    assert duplicates(starts) == []
    assert duplicates(at_most_once_runs) == []

    # Each stored success has really started, and at least one of them was a takeover.
    succeeded = second.runs("&state=succeeded")
    successes = {Start(run["job"], run["id"], str(run["attempt"])) for run in succeeded}
    assert successes <= set(starts)
    assert max(run["attempt"] for run in succeeded) > 1, "no run was taken over"

    for process in (first, *agents):
        assert "Traceback" not in process.log()


def test_an_agent_reaches_its_server_through_a_proxy(close_later, tmp_path):
    node = close_later(as_admin(NodeProcess(tmp_path / "node")))
    node.start()
    nginx = close_later(Nginx(tmp_path / "nginx", [node]))
    request_heads = []

    class Tunnel(socketserver.BaseRequestHandler):
        """An HTTP proxy that records each request, and connects it to nginx whatever it names."""

        def handle(self):
            with self.request.makefile("rb") as lines:
                request_heads.append(b"".join(takewhile(bytes.strip, lines)))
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

    first_request = request_heads[0]
    assert first_request.startswith(b"CONNECT localhost:")
    assert b"Proxy-Authorization: Basic " + b64encode(b"me:p@ss") in first_request
