"""What idle agents cost a node, an agent's memory, and the lateness of its runs. On loopback.

The idle agents are real engines with real connections, but share this process. The reference for
lateness is the same jobs on the node itself.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import tempfile
import time
from contextlib import ExitStack, closing
from datetime import datetime
from pathlib import Path
from typing import Any

import psutil

from everbell.domain.agents.agents import PROTOCOL, Token
from everbell.engine.agents.attempt import Workplace
from everbell.engine.agents.loop import AgentEngine, Installation
from everbell.executors.output import BoundedSink
from everbell.ports.agents import MAX_WAIT_S, Sync
from everbell.remote.agent_link import HttpLink
from everbell.telemetry.clock import SystemClock, SystemEntropy
from support.agents import AgentProcess, as_admin
from support.nodes import NodeProcess, until

CONFIG = '[server]\nhost = "127.0.0.1"\nport = {port}\n'
RATE = 10


async def cpu_percent(node: NodeProcess, seconds: float) -> float:
    """Return the node's share of a core over some time."""
    process = psutil.Process(node.process.pid)
    before = sum(process.cpu_times()[:2])
    await asyncio.sleep(seconds)
    return round(100 * (sum(process.cpu_times()[:2]) - before) / seconds, 1)


async def idle_cost(node: NodeProcess, count: int, seconds: float) -> dict[str, Any]:
    """Measure the node without agents, then with idle ones."""
    alone = await cpu_percent(node, seconds / 3)
    stop, links, tasks = asyncio.Event(), [], []
    workplace = Workplace(SystemClock(), SystemEntropy(), {}, BoundedSink)
    own = Sync(protocol=PROTOCOL, instance="0" * 8, start=0, version="0", workers=10)
    for number in range(count):
        added = node.make("/agents", {"name": f"idle{number}", "labels": ["role=idle"]})
        token = Token.parse(added["token"])
        links.append(HttpLink(token.url, token.key, "s" * 40, "bench"))
        await links[-1].join(token.secret)
        engine = AgentEngine(links[-1], workplace, Installation(lambda: own, lambda: 1))
        tasks.append(asyncio.create_task(engine.run(stop, 0)))
        await asyncio.sleep(MAX_WAIT_S / count)  # machines don't start at the same moment
    used = await cpu_percent(node, seconds)
    up = sum(it["state"] == "up" for it in node.call("GET", "/agents?limit=200")[1]["data"])
    assert up == count, f"only {up} agents are up"
    stop.set()
    await asyncio.gather(*tasks)
    await asyncio.gather(*(link.aclose() for link in links))
    return {"agents": count, "cpu_percent": used, "alone_cpu_percent": alone}


def lateness_ms(node: NodeProcess, name: str, run_on: str, seconds: int) -> float:
    """Return the p99 of the time from a slot to the start of its command, at ``RATE`` a second."""
    stamps = node.directory / f"{name}.txt"
    action = {"kind": "script", "text": f'echo "$EVERBELL_SLOT $(date +%s.%N)" >> {stamps}'}
    jobs = []
    for number in range(RATE):
        fields = {"schedule": "@every 1s", "overlap": "allow", "run_on": run_on, "action": action}
        jobs.append(node.make("/jobs", {"name": f"{name}{number}", **fields})["id"])
        time.sleep(1 / RATE)
    time.sleep(seconds)
    for job in jobs:
        node.call("DELETE", f"/jobs/{job}")
    lines = [line.split() for line in stamps.read_text().splitlines()]
    late = sorted(float(at) - datetime.fromisoformat(slot).timestamp() for slot, at in lines)
    assert len(late) >= RATE * (seconds - 1), f"only {len(late)} runs started"
    return round(1000 * late[int(len(late) * 0.99)], 1)


def measure(*, quick: bool) -> dict[str, Any]:
    """Return all figures."""
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        node = stack.enter_context(closing(as_admin(NodeProcess(home / "node", CONFIG))))
        node.start()
        found = asyncio.run(idle_cost(node, 200, MAX_WAIT_S * (1 if quick else 3)))
        agent = stack.enter_context(closing(AgentProcess(node, home / "web1")))
        agent.start(inside=("env",))  # a new interpreter, with only what an agent imports
        seconds = 10 if quick else 40
        found["p99_ms"] = lateness_ms(node, "agent", "host=web1", seconds)
        process = psutil.Process(agent.process.pid)
        until(lambda: len(process.children(recursive=True)) == 1, 20, "only the launcher is left")
        # The launcher shares Python itself with the agent, so only its private pages are added.
        rss = process.memory_info().rss + process.children()[0].memory_full_info().uss
        found["rss_mb"] = round(rss / 1e6, 1)
        found["node_p99_ms"] = lateness_ms(node, "node", "", seconds)
    return found


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--json", action="store_true")
    given = parser.parse_args()
    print(json.dumps(measure(quick=given.quick), indent=None if given.json else 1))


if __name__ == "__main__":
    main()
