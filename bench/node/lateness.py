"""How late one node on SQLite starts 200 runs per second. The executor does nothing.

The runs are first spread over the second, and then all due at its start, as in a crontab.
"""

import argparse
import asyncio
import gc
import json
import statistics
import tempfile
import time
from pathlib import Path
from typing import Any

import uvloop

from bench.shared.default_alert import store_alert
from everbell.bootstrap import tune_process
from everbell.config.schema import Engine, Settings
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.jobs.definition import Definition
from everbell.domain.projects.project import Project
from everbell.domain.run import Outcome
from everbell.engine.base.dependencies import NodeDependencies
from everbell.engine.cluster.heartbeat import Identity
from everbell.engine.node import NodeEngine
from everbell.executors.output import BoundedSink
from everbell.ports.store import NewJob
from everbell.stores.sqlite import SqliteStore
from everbell.system import SystemClock, SystemEntropy
from everbell.telemetry.load import SystemLoad

RUNS_PER_S = 200


class Recorder:
    """An executor that only records when each run started."""

    def __init__(self) -> None:
        self.starts: list[tuple[int, int, int]] = []

    async def run(self, work: Any, cancel: asyncio.Event, sink: Any) -> Outcome:
        del cancel, sink
        run = work.run
        self.starts.append((time.time_ns() // 1000, run.key.slot_us, run.key.job_id))
        return Outcome(state="succeeded")

    def check(self, action: object) -> None:
        del action

    async def close(self) -> None:
        return


async def world_of(path: Path, recorder: Recorder) -> NodeDependencies:
    store = await SqliteStore.open(path)
    return NodeDependencies(
        store=store,
        clock=SystemClock(),
        entropy=SystemEntropy(),
        load=SystemLoad(),
        executors={"command": recorder},
        new_sink=lambda *_: BoundedSink(65536),
        secret_key=b"k" * 32,
    )


async def _jobs(
    world: NodeDependencies, count: int, schedule: str, *, spread: bool = False
) -> None:
    now = world.clock.now_us()
    project = await world.store.add_project(
        Project(id=0, uuid="p", name="p", description="", created_us=now, updated_us=now)
    )
    fresh = []
    for number in range(count):
        definition = Definition(
            name=f"job-{number}",
            schedule=schedule,
            action=CommandAction(argv=("true",)),
            anchor_us=number * 1_000_000 // count if spread else 0,
        )
        compiled = compile_schedule(definition, str(number), now)
        assert compiled is not None
        fresh.append(
            NewJob(
                uuid=f"j{number}",
                project_id=project.id,
                definition=definition,
                next_slot_us=compiled.next_us(now),
            )
        )
    for first in range(0, count, 1000):
        await world.store.add_jobs(fresh[first : first + 1000], now)
    await store_alert(world.store, project.id)


def engine_of(world: NodeDependencies) -> NodeEngine:
    settings = Settings(engine=Engine(max_queue=20_000))
    identity = Identity(name="bench", host="bench", pid=1, version="0", workers=100)
    return NodeEngine(settings, world, identity)


async def measure(rate: int, seconds: int, *, spread: bool) -> dict[str, Any]:
    """Measure ``rate`` jobs that run every second."""
    with tempfile.TemporaryDirectory() as place:
        recorder = Recorder()
        world = await world_of(Path(place) / "bench.db", recorder)
        await _jobs(world, rate, "@every 1s", spread=spread)
        engine = engine_of(world)
        await engine.start()
        gc.freeze()
        await asyncio.sleep(seconds + 2)
        await engine.stop(1)
        await world.store.close()
        return {"rate": rate, "spread": spread} | lateness(recorder, warm_up_s=2.0)


def lateness(recorder: Recorder, warm_up_s: float) -> dict[str, Any]:
    """Return how late runs started, without those of the first seconds."""
    begun = min(slot for _, slot, _ in recorder.starts) + warm_up_s * 1e6
    late = sorted((at - slot) / 1000 for at, slot, _ in recorder.starts if slot >= begun)
    return {
        "runs": len(late),
        "early": sum(1 for one in late if one < 0),
        "p50_ms": round(statistics.median(late), 2),
        "p99_ms": round(late[int(len(late) * 0.99)], 2),
        "max_ms": round(late[-1], 2),
    }


def main() -> None:
    """Print the figures as JSON."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="5 seconds instead of 30")
    options = parser.parse_args()
    seconds = 5 if options.quick else 30
    tune_process()
    for spread in (True, False):
        figures = uvloop.run(measure(RUNS_PER_S, seconds, spread=spread))
        print(json.dumps(figures), flush=True)


if __name__ == "__main__":
    main()
