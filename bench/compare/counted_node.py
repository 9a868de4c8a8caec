"""A whole node on SQLite whose work ``instructions.py`` counts: ``counted_node.py SCENE ROUNDS``.

Its clock moves only while it has nothing to do, so it does the same work under Valgrind. For the
same reason, the store works in the node's own thread. Callbacks go to a socket on the same loop.
"""

import asyncio
import logging
import selectors
import sys
import tempfile
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import apsw
from msgspec.structs import replace

from everbell import Everbell, bootstrap
from everbell.bootstrap.assembly import Machine, assemble
from everbell.config.schema import Engine, Settings
from everbell.config.secrets import Secrets
from everbell.executors.registry import build_executors
from everbell.ports.store import NewJob
from everbell.stores.sqlite import SqliteStore
from everbell.testing.virtual import SimClock, SimEntropy, SimLoad
from everbell.usecases import secrets
from everbell.usecases.context import LOCAL
from everbell.usecases.offload import InPlace
from everbell.usecases.projects.projects import make_default
lazy from everbell.bootstrap.running import tune_garbage_collector

try:
    from everbell.domain.jobs import actions
except ImportError:  # a release before 2.0 is measured
    from everbell.domain import job as actions

JOBS = 500
PERIOD_S = 5
START_US = 1_800_000_001_000_000
"""One second after a slot."""
AT_ONCE = 10
WAVES = 2
WAVE_S = 0.65
"""In the scene ``late``, two waves of slow runs take all places. The others then start over a
second late. One longer wave would make the node return them to the database's queue."""
ANSWER = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"
GRANT = b'{"access_token": "%s", "expires_in": 3600}' % (b"eyJhbGciOi" * 80)
"""A provider's response, with a token as long as a usual JWT."""
CALLBACK_SCENES = ("call", "secret", "oauth")
COUNTED = {
    "run": "state = 'succeeded'",
    **dict.fromkeys(CALLBACK_SCENES, "state = 'succeeded'"),
    "late": "state = 'succeeded' AND waited_for IS NOT NULL",
    "skip": "state = 'skipped'",
}
"""For each scene, the condition that the ledger must show for nearly all slots."""


class SkippingSelector(selectors.DefaultSelector):
    """Skips the time that the loop would wait."""

    now_s = 0.0

    def select(self, timeout: float | None = None) -> list[Any]:
        """Return the sockets that are ready; if there are none, let the timeout pass at once."""
        ready = super().select(0)
        if not ready:
            self.now_s += timeout or 0.0
        return ready


class SkippingLoop(asyncio.SelectorEventLoop):
    """A loop with real sockets, and the time of its ``SkippingSelector``."""

    def __init__(self) -> None:
        self._skipping = SkippingSelector()
        super().__init__(self._skipping)

    def time(self) -> float:
        """Return the seconds that were skipped."""
        return self._skipping.now_s


class NoThreads(ThreadPoolExecutor):
    """Calls a function at once. While a thread worked, the loop would skip hours."""

    def submit(self, function: Any, /, *args: Any, **named: Any) -> Future[Any]:
        """Return a future that already has the function's result."""
        future: Future[Any] = Future()
        future.set_result(function(*args, **named))
        return future


class Provider(asyncio.Protocol):
    """Issues a token for each request."""

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        if b"grant_type=" in data:
            head = b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n" % len(GRANT)
            self._transport.write(head + GRANT)


class Target(asyncio.Protocol):
    """Answers each request at once."""

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        self._transport.write(ANSWER * data.count(b" HTTP/1.1\r\n"))


def program_of(scene: str) -> Everbell:
    """Return a program with one job, which the others copy."""
    calls = 0

    async def work() -> None:
        nonlocal calls
        is_first_of_slot = calls % JOBS < WAVES * AT_ONCE
        calls += 1
        if scene == "skip":
            await asyncio.sleep(3600)
        elif scene == "late" and is_first_of_slot:
            await asyncio.sleep(WAVE_S)

    app = Everbell("bench")
    app.add(work, "0 0 29 2 *", name="model")
    return app


async def callback_of(scene: str, url: str, services: Any) -> actions.HttpAction:
    """Return the callback of a scene, and set up the secret and the provider that it needs."""
    if scene == "call":
        return actions.HttpAction(url=url)
    loop = asyncio.get_running_loop()
    loop.set_default_executor(NoThreads())
    await secrets.put(services, LOCAL, "KEY", "kZ8vQ2mN7xR4tY1wB6cD9fG3hJ5pL0sA")
    if scene == "secret":
        return actions.HttpAction(url=url, headers={"Authorization": "Bearer ${secret.KEY}"})
    provider = await loop.create_server(Provider, "127.0.0.1", 0)
    token_url = f"http://127.0.0.1:{provider.sockets[0].getsockname()[1]}/token"
    oauth = actions.OAuth(token_url=token_url, client_id="cron", client_secret="${secret.KEY}")
    return actions.HttpAction(url=url, oauth=oauth)


async def add_jobs(store: SqliteStore, callback: actions.HttpAction | None) -> None:
    """Store the jobs: callbacks, or without one, copies of the program's job."""
    [model] = await store.get_jobs([1])
    action = callback or model.definition.action
    definition = replace(model.definition, schedule=f"*/{PERIOD_S} * * * * *", action=action)
    jobs = [
        NewJob(
            uuid=f"{number:036d}",
            project_id=model.project_id,
            definition=replace(definition, name=f"job-{number}"),
            next_slot_us=START_US + (PERIOD_S - 1) * 1_000_000,
        )
        for number in range(JOBS)
    ]
    await store.add_jobs(jobs, START_US)


async def play(scene: str, rounds: int, path: Path) -> None:
    """Let each job have this many slots."""
    clock = SimClock(START_US)
    entropy = SimEntropy("bench")
    store = await SqliteStore.open(path, inline=True)
    await make_default(store, clock, entropy)
    app = program_of(scene)
    places = AT_ONCE if scene == "late" else JOBS
    settings = Settings(engine=Engine(max_workers=JOBS, max_project_runs=places))
    executors = build_executors(settings, clock, "bench", app.functions, store=store)
    machine = Machine(clock, entropy, SimLoad(), executors, lambda _: InPlace())
    program = app.program()
    node = assemble(settings, Secrets("k" * 64), (store, None), "", program, pid=1, machine=machine)
    await program.prepare(node.services)
    server = await asyncio.get_running_loop().create_server(Target, "127.0.0.1", 0, backlog=JOBS)
    port = server.sockets[0].getsockname()[1]
    callback = None
    if scene in CALLBACK_SCENES:
        callback = await callback_of(scene, f"http://127.0.0.1:{port}/", node.services)
    await add_jobs(store, callback)
    await node.engine.start()
    await clock.sleep(rounds * PERIOD_S + 2)
    await node.engine.stop(0)
    for executor in executors.values():
        await executor.close()
    await store.close()


def main() -> None:
    """Play a scene, and check in the ledger that it has had its effect."""
    scene = sys.argv[1]
    rounds = int(sys.argv[2])
    logging.disable(logging.CRITICAL)
    if hasattr(bootstrap, "tune_process"):
        bootstrap.tune_process()
    else:  # version 1.4
        tune_garbage_collector()
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "bench.db")
        with asyncio.Runner(loop_factory=SkippingLoop) as runner:
            runner.run(play(scene, rounds, path))
        query = f"SELECT total(slots) FROM runs WHERE {COUNTED[scene]}"
        slots = apsw.Connection(str(path)).execute(query).get
    # In the scene ``skip``, each job's first slot runs. In ``late``, a few runs are on time.
    expected = (rounds - (scene == "skip")) * (JOBS - WAVES * AT_ONCE)
    assert slots >= expected, f"{slots} slots instead of {expected}"


if __name__ == "__main__":
    main()
