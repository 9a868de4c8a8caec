# Generated from everbell/client/aio by scripts/gen_client.py; change that instead.
"""The client."""

import ssl
from collections.abc import Callable
from types import TracebackType
from typing import Self

from everbell.client.sync.admin import (
    Agents,
    Audit,
    Credentials,
    HealthChecks,
    Nodes,
    People,
    Projects,
    Sessions,
)
from everbell.client.sync.core import Core
from everbell.client.sync.failed_work import FailedWorkList
from everbell.client.sync.jobs import Jobs, Schedules
from everbell.client.sync.overview import Overview
from everbell.client.sync.runs import Holds, Limits, Runs, Secrets
from everbell.client.sync.transport import Transport
from everbell.client.wire import options


class Client:
    """A connection to a server: ``with Client(url, key, secret) as client``.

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
        transport: Transport | None = None,
        on_note: Callable[[str], object] | None = None,
    ) -> None:
        server = options(url, api_key, api_secret, timeout, retries)
        self._core = Core(server, transport or Transport(timeout, tls), on_note)
        self.projects = Projects(self._core)
        self.credentials = Credentials(self._core)
        self.people = People(self._core)
        self.sessions = Sessions(self._core)
        self.jobs = Jobs(self._core)
        self.runs = Runs(self._core)
        self.failed = FailedWorkList(self._core)
        self.holds = Holds(self._core)
        self.limits = Limits(self._core)
        self.secrets = Secrets(self._core)
        self.schedules = Schedules(self._core)
        self.nodes = Nodes(self._core)
        self.agents = Agents(self._core)
        self.overview = Overview(self._core)
        self.audit = Audit(self._core)
        self.health = HealthChecks(self._core)

    def __repr__(self) -> str:
        return f"Client({self._core.at.url!r})"

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections."""
        self._core.transport.close()
