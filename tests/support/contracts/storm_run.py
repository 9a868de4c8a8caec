"""Runs the storm in three processes, and watches the database meanwhile."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from everbell.domain.projects.project import Limit
from everbell.ports.store import Store
from support.contracts.making import add_jobs, new_job
from support.contracts.processes import SPAWN
from support.contracts.storm import HOUR_S, HOUR_US, JOBS, KEPT_US, LIMIT, storm
from support.contracts.storm_watch import Watch

LOOK_S = 0.1


async def run_storm(
    url: str,
    store: Store,
    con: Any,
    start_us: int,
    seconds: float,
    disturb: Callable[[], Awaitable[None]],
) -> list[str]:
    """Return what was wrong. ``con`` reads the database with PostgreSQL's SQL.

    ``disturb`` is called ten times a second.
    """
    await add_jobs(store, *(
        new_job(name, cursor=start_us, overlap=overlap, max_running=most, limits=limits)
        for name, (overlap, most, limits) in JOBS.items()
    ))  # fmt: skip
    await store.set_limit(Limit(project_id=1, name="db", most=LIMIT))
    pipes = [SPAWN.Pipe() for _ in range(3)]
    loop = asyncio.get_running_loop()
    base = (start_us, loop.time())
    children = [
        SPAWN.Process(target=storm, args=(url, f"storm{n}", base, seconds, there), daemon=True)
        for n, (_, there) in enumerate(pipes)
    ]
    for child in children:
        child.start()
    for here, _ in pipes:
        assert await asyncio.to_thread(here.recv) == "ready"
    watch = Watch(con)
    end = loop.time() + seconds

    def kept_us() -> int:
        return start_us + int((loop.time() - base[1]) / HOUR_S * HOUR_US) - KEPT_US

    while loop.time() < end:
        await watch.look(kept_us())
        await disturb()
        await asyncio.sleep(LOOK_S)
    answers = [await asyncio.to_thread(here.recv) for here, _ in pipes]
    for child in children:
        child.join(20)
    await watch.look(kept_us())
    await watch.last([it for acknowledged, _, _ in answers for it in acknowledged], start_us)
    await store.purge(start_us, 1)
    await watch.look(kept_us())
    idle = [f"process {n} did nothing" for n, (done, _, _) in enumerate(answers) if not done]
    return sorted({*watch.faults, *(fault for _, wrong, _ in answers for fault in wrong), *idle})
