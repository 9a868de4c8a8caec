"""The API, the dashboard and the bus on one SQLite file, with a meter for each request."""

import asyncio
import contextlib
import dataclasses
import json
import os
import signal
import time
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple

from everbell.api.app import create_app
from everbell.bus.commands import Commands
from everbell.config.schema import Api, Python, Settings
from everbell.executors.registry import build_executors
from everbell.serving.limits import RateLimiter
from everbell.serving.sign_in_throttle import Guesses
from everbell.stores.sqlite import SqliteStore
from everbell.system import SystemClock, SystemEntropy
from everbell.usecases.context import Services
from everbell.usecases.offload import RequestThreads
from everbell.web.app import routes
from support.callers.asgi import AsgiClient
from support.callers.visitor import Visitor

SETTINGS = Settings(api=Api(rate_limit=0, max_failures=0), python=Python(allow=("shop",)))
MAX_BODY = SETTINGS.api.max_body
MAX_HEAD = SETTINGS.api.max_headers
HANGS_AFTER_S = 30.0
"""CPU time after which a request is interrupted: three times a request's budget."""
BUS = "BUS"
"""The method of a request that is a line on the bus."""
COMMAND = {"kind": "command", "argv": ["true"]}


class Request(NamedTuple):
    """A request that is ready to be sent, so that encoding it isn't measured."""

    method: str
    target: str
    body: bytes = b""
    headers: Mapping[str, str] = {}


class Cost(NamedTuple):
    """What some requests took, and their highest status.

    ``user_s`` is the part of ``cpu_s`` that was spent outside the kernel.
    """

    status: int
    cpu_s: float
    user_s: float
    event_loop_s: float


class Hangs(BaseException):
    """Interrupts a request. It is no Exception, because the server would answer that with 500."""


class _Streams(BaseException):
    """Ends a response that would stay open."""


class _OnThisThread:
    """Computes with the product's budget but on the main thread, which a signal can interrupt."""

    def __init__(self, site: Site, caller: str) -> None:
        self._site = site
        self._budgeted = site.threads.request(caller)

    async def run(self, work: Any, *args: Any, **kwargs: Any) -> Any:
        begun_s = time.thread_time()
        try:
            return self._budgeted._measured(partial(work, *args, **kwargs))
        finally:
            self._site.offloaded_s += time.thread_time() - begun_s


class _ReplaceableStore:
    """Lets one application use a new copy of the database: building routes is slow."""

    current: SqliteStore

    def __getattr__(self, name: str) -> Any:
        return getattr(self.current, name)


class Site:
    """One thing of every kind, and an administrator. ``ids`` names them by their path."""

    def __init__(self, database: Path) -> None:
        self._database = database
        self._store = _ReplaceableStore()
        self.threads = RequestThreads(time.thread_time)
        self.offloaded_s = 0.0
        clock = SystemClock()
        executors = build_executors(SETTINGS, clock, "0")
        self.services = Services(
            store=self._store,
            clock=clock,
            entropy=SystemEntropy(),
            settings=SETTINGS,
            secret_key=b"k" * 32,
            checks={kind: executor.check for kind, executor in executors.items()},
        )
        offload = partial(_OnThisThread, self)
        self.services = dataclasses.replace(self.services, background=partial(offload, ""))
        pages = routes(self.services, offload)
        self.app = create_app(self.services, extra_routes=pages, offload=offload)
        self._bus = Commands(self.app, self.services, is_local=True)

    async def open(self) -> None:
        """Stock the database, and keep a copy of it for ``reset``."""
        self._store.current = await SqliteStore.open(self._database, create=True)
        local = AsgiClient(self.app, local=True)

        async def make(path: str, body: Any = None, method: str = "POST") -> Any:
            answer = await local.request(method, path, body)
            assert answer.status < 300, answer.text
            return answer.data

        key = await make("/credentials", {"name": "tester", "scopes": ["admin"]})
        self.login = {"x-api-key": key["api_key"], "x-secret-key": key["api_secret"]}
        fields = {"name": "job", "schedule": "@hourly", "action": COMMAND, "start_by_url": True}
        job = await make("/jobs", fields)
        await make("/jobs/job", {"description": "a second version"}, "PATCH")
        notify = {"kind": "notify", "to": ["http://127.0.0.1:9/"]}
        external = await make("/jobs", {"name": "external", "action": {"kind": "external"}})
        hook = {"name": "hook", "webhookUrl": "http://127.0.0.1:9/"}
        executor = await local.post("/executors", hook, headers={"x-account-id": "1"})
        await make("/limits/limit", {"most": 1}, "PUT")
        await make("/secrets/a", {"value": "swordfish"}, "PUT")
        await make("/agents", {"name": "agent"})
        await make("/people", {"name": "ann", "role": "viewer"})
        self.ids = {
            "jobs": job["id"],
            "alerts": (await make("/jobs", {"name": "alert", "action": notify}))["id"],
            "executors": executor.data["id"],
            "runs": (await make("/jobs/job/runs"))["id"],
            "holds": (await make("/jobs/external/hold", {}))["id"],
            "projects": (await make("/projects", {"name": "other"}))["id"],
            "credentials": (await make("/credentials", {"name": "other"}))["id"],
            "start": job["start_url"].rpartition("/")[2],
            "ping": external["ping_url"].rpartition("/")[2],
            "limits": "limit",
            "secrets": "a",
            "agents": "agent",
            "people": "ann",
        }
        self.person = await Visitor(self.app).sign_in(self.services)
        await self.close()
        self._stocked = self._database.read_bytes()
        self._store.current = await SqliteStore.open(self._database)

    async def close(self) -> None:
        """Close the database, after the work that pages have left running."""
        others = asyncio.all_tasks() - {asyncio.current_task()}
        await asyncio.gather(*others, return_exceptions=True)
        await self._store.current.close()

    async def reset(self) -> None:
        """Undo what requests have changed."""
        await self.close()
        for suffix in ("-wal", "-shm"):
            Path(f"{self._database}{suffix}").unlink(missing_ok=True)
        self._database.write_bytes(self._stocked)
        self._store.current = await SqliteStore.open(self._database)
        self.services.recent.expire()

    def path(self, pattern: str) -> str:
        """Return the path of a route for the thing that the site has."""
        kind = pattern.removeprefix("/ui").split("/")[1]
        return pattern.replace("{id}", str(self.ids.get(kind, 1)))

    def headers_of_person(self) -> dict[str, str]:
        """Return the headers of a signed-in browser."""
        cookies = (f"{name}={value}" for name, value in self.person.cookies.items())
        return {"cookie": "; ".join(cookies)}

    async def measure(self, requests: Sequence[Request]) -> Cost:
        """Send requests until one is refused, and undo their changes. Raises Hangs."""
        # Otherwise pings and passwords would soon be refused unread.
        self.app.state.limits = RateLimiter(SETTINGS)
        self.app.state.guesses = Guesses(self.services.clock)
        statuses = []
        self.offloaded_s = 0.0
        process_s, thread_s = time.process_time(), time.thread_time()
        user_s = os.times().user
        with _interrupted_after(HANGS_AFTER_S):
            for request in requests:
                statuses.append(await self._send(request))
                if statuses[0] >= 400:
                    break
        cost = Cost(
            status=max(statuses),
            cpu_s=time.process_time() - process_s,
            user_s=os.times().user - user_s,
            event_loop_s=time.thread_time() - thread_s - self.offloaded_s,
        )
        if statuses[0] < 400 and requests[0].method != "GET":
            await self.reset()
        return cost

    async def _send(self, request: Request) -> int:
        if request.method == BUS:
            return await self._send_line(request.body)
        try:
            answer = await AsgiClient(self._without_streams).request(
                request.method, request.target, headers=request.headers, chunks=[request.body]
            )
        except _Streams:
            return 200
        return answer.status

    async def _without_streams(self, scope: Any, receive: Any, send: Any) -> None:
        async def send_unless_stream(message: Any) -> None:
            content_type = dict(message.get("headers", ())).get(b"content-type", b"")
            if content_type.startswith(b"text/event-stream"):
                raise _Streams
            await send(message)

        await self.app(scope, receive, send_unless_stream)

    async def _send_line(self, line: bytes) -> int:
        replies: list[bytes] = []
        has_left = asyncio.Event()
        has_left.set()  # so that a subscription ends at once
        client = SimpleNamespace(
            errors=0, login={}, address="127.0.0.1", ended=has_left, write=replies.append
        )
        await self._bus.answer(line, client)
        if replies[-1].startswith(b"{"):
            return int(json.loads(replies[-1]).get("status", 200))
        return 200 if replies[-1] == b"OK" else 400


@contextlib.contextmanager
def _interrupted_after(cpu_s: float) -> Iterator[None]:
    def interrupt(*_: object) -> None:
        raise Hangs

    previous = signal.signal(signal.SIGVTALRM, interrupt)
    signal.setitimer(signal.ITIMER_VIRTUAL, cpu_s)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, previous)
