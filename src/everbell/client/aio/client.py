"""The client."""

import ssl
from collections.abc import Callable
from types import TracebackType
from typing import Self

from everbell.client.aio.admin import (
    AsyncAgents,
    AsyncAudit,
    AsyncCredentials,
    AsyncHealthChecks,
    AsyncNodes,
    AsyncPeople,
    AsyncProjects,
    AsyncSessions,
)
from everbell.client.aio.core import AsyncCore
from everbell.client.aio.failed_work import AsyncFailedWorkList
from everbell.client.aio.jobs import AsyncJobs, AsyncSchedules
from everbell.client.aio.overview import AsyncOverview
from everbell.client.aio.runs import AsyncHolds, AsyncLimits, AsyncRuns, AsyncSecrets
from everbell.client.aio.transport import AsyncTransport
from everbell.client.wire import options


class AsyncClient:
    """A connection to a server: ``async with AsyncClient(url, key, secret) as client``.

    Missing arguments come from EVERBELL_SERVER, EVERBELL_API_KEY and EVERBELL_API_SECRET.
    ``timeout`` limits each attempt, in seconds; ``retries`` is the maximum number of retries
    after a broken connection, 429 or 503. After a lost response, a request is repeated if it reads,
    or if the client gave it an Idempotency-Key. Other requests could start work twice or create
    a second record, so they raise AnswerLost. Redirects and proxies are not
    used. ``on_note`` is a plain function that receives each warning of the server about a request
    that succeeded, such as that a new job will never run.
    """

    def __init__(
        self,
        url: str | None = None,
        api_key: str | None = None,
        api_secret: str | None = None,
        *,
        timeout: float = 30.0,
        retries: int = 4,
        tls: ssl.SSLContext | None = None,
        transport: AsyncTransport | None = None,
        on_note: Callable[[str], object] | None = None,
    ) -> None:
        server = options(url, api_key, api_secret, timeout, retries)
        self._core = AsyncCore(server, transport or AsyncTransport(timeout, tls), on_note)
        self.projects = AsyncProjects(self._core)
        self.credentials = AsyncCredentials(self._core)
        self.people = AsyncPeople(self._core)
        self.sessions = AsyncSessions(self._core)
        self.jobs = AsyncJobs(self._core)
        self.runs = AsyncRuns(self._core)
        self.failed = AsyncFailedWorkList(self._core)
        self.holds = AsyncHolds(self._core)
        self.limits = AsyncLimits(self._core)
        self.secrets = AsyncSecrets(self._core)
        self.schedules = AsyncSchedules(self._core)
        self.nodes = AsyncNodes(self._core)
        self.agents = AsyncAgents(self._core)
        self.overview = AsyncOverview(self._core)
        self.audit = AsyncAudit(self._core)
        self.health = AsyncHealthChecks(self._core)

    def __repr__(self) -> str:
        return f"AsyncClient({self._core.at.url!r})"

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the connections."""
        await self._core.transport.close()
