"""Limits each caller: requests per second, and simultaneous requests and followed outputs.

Each node of a cluster counts separately.
"""

import asyncio
import resource
from collections import Counter, OrderedDict
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from weakref import WeakValueDictionary

from everbell.config.schema import Server, Settings
from everbell.domain.errors import UserError

MAX_BUCKETS = 10_000
"""Maximum callers in memory; the one not seen for longest is dropped first."""

AT_ONCE = 16
"""Requests of one caller that are processed at once. Others wait, and use almost no memory."""

LARGE_AT_ONCE = 2
"""How many of these may have a large body, or read a page of jobs."""

LARGE_BYTES = 65_536


PINGS_PER_S = 1.0
PINGS_AT_ONCE = 60.0
"""How many requests a ping URL or a start URL takes: the rate per second, and the burst."""

AGENT_PER_S = 50.0
AGENT_AT_ONCE = 8
"""How many requests an agent may send per second, and have in progress."""


def connection_limit(settings: Server) -> int:
    """Return the maximum number of connections: half of the file descriptors."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return settings.max_connections
    return max(1, min(settings.max_connections, soft // 2))


class RateLimited(UserError):
    """Too many requests or streams by one caller; ``retry_after_s`` says when to try again."""

    code = "rate_limited"
    status = 429

    def __init__(self, message: str, *, hint: str, retry_after_s: float) -> None:
        super().__init__(message, hint=hint)
        self.retry_after_s = retry_after_s


class Quota:
    """The capacity for something that many callers do at the same time."""

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self.taken = 0


class Share:
    """What one caller currently uses of the node.

    A caller may take another seat while it has fewer than are free. So no caller gets all of them,
    and a single caller gets half.
    """

    def __init__(self, requests: Quota, followers: Quota) -> None:
        self._requests = requests
        self._followers = followers
        self._taken = Counter[Quota]()
        self.working = asyncio.Semaphore(AT_ONCE)
        self.large = asyncio.Semaphore(LARGE_AT_ONCE)

    def requesting(self) -> AbstractContextManager[None]:
        """Return a context that counts a request until it is answered. Raises RateLimited."""
        return self._reserve(
            self._requests,
            "{} requests from this caller are already in progress",
            "send fewer at once (setting server.max_connections)",
        )

    def following(self) -> AbstractContextManager[None]:
        """Return a context that counts a stream while it is open. Raises RateLimited."""
        return self._reserve(
            self._followers,
            "this caller is already following {} outputs",
            "try again later, or read without follow (setting api.max_followers)",
        )

    @contextmanager
    def _reserve(self, quota: Quota, message: str, hint: str) -> Iterator[None]:
        own_seats = self._taken[quota]
        free_seats = quota.capacity - quota.taken
        if own_seats >= free_seats:
            raise RateLimited(message.format(own_seats), hint=hint, retry_after_s=5.0)
        self._taken[quota] += 1
        quota.taken += 1
        try:
            yield
        finally:
            self._taken[quota] -= 1
            quota.taken -= 1


class TokenBuckets:
    """A token bucket for each caller: ``burst`` tokens, and ``rate`` new ones per second."""

    def __init__(self, rate: float, burst: float) -> None:
        self.rate = rate
        self._burst = max(burst, 1.0)
        self._buckets: OrderedDict[str, tuple[float, float]] = OrderedDict()

    def take(self, caller: str, now_s: float) -> float:
        """Take a token; return 0, or the seconds until there is one. ``now_s`` is monotonic."""
        tokens, since_s = self._buckets.get(caller, (self._burst, now_s))
        tokens = min(self._burst, tokens + (now_s - since_s) * self.rate)
        has_token = tokens >= 1.0
        if has_token:
            tokens -= 1.0
        self._buckets[caller] = (tokens, now_s)
        self._buckets.move_to_end(caller)
        if len(self._buckets) > MAX_BUCKETS:
            self._buckets.popitem(last=False)
        return 0.0 if has_token else (1.0 - tokens) / self.rate


class RateLimiter:
    """The token bucket and the share of each caller. Lives as long as the application."""

    def __init__(self, settings: Settings) -> None:
        self._requested = TokenBuckets(settings.api.rate_limit, settings.api.rate_burst)
        self._pings = TokenBuckets(PINGS_PER_S, PINGS_AT_ONCE)
        self._agents = TokenBuckets(AGENT_PER_S, 2 * AGENT_PER_S)
        self._agent_requests = Counter[int]()
        self._requests = Quota(connection_limit(settings.server))
        self._followers = Quota(settings.api.max_followers)
        self._shares: WeakValueDictionary[str, Share] = WeakValueDictionary()

    @property
    def followers(self) -> int:
        """How many outputs are being followed."""
        return self._followers.taken

    def share(self, caller: str) -> Share:
        """Return what a caller (``Actor.caller``) currently uses."""
        share = self._shares.get(caller)
        if share is None:
            share = Share(self._requests, self._followers)
            self._shares[caller] = share
        return share

    def take(self, caller: str, now_s: float) -> None:
        """Count a request. Raises RateLimited if the caller sends too many.

        ``now_s`` is monotonic. With ``api.rate_limit`` 0, there is no limit.
        """
        rate = self._requested.rate
        if not rate:
            return
        if wait_s := self._requested.take(caller, now_s):
            raise RateLimited(
                f"more than {rate:g} requests a second with one key",
                hint="wait as long as retry-after says (settings api.rate_limit, api.rate_burst);"
                " many jobs fit into one POST /jobs",
                retry_after_s=wait_s,
            )

    @contextmanager
    def agent_request(self, agent_id: int, now_s: float) -> Iterator[None]:
        """Count a request of an agent until it is answered. Raises RateLimited."""
        wait_s = self._agents.take(str(agent_id), now_s)
        if wait_s or self._agent_requests[agent_id] >= AGENT_AT_ONCE:
            hint = f"at most {AGENT_PER_S:g} a second, and {AGENT_AT_ONCE} at once"
            raise RateLimited("too many requests from this agent", hint=hint, retry_after_s=wait_s)
        self._agent_requests[agent_id] += 1
        try:
            yield
        finally:
            self._agent_requests[agent_id] -= 1

    def take_ping(self, job_id: int, now_s: float) -> None:
        """Count a ping of a job. Raises RateLimited if the job sends too many."""
        if wait_s := self._pings.take(str(job_id), now_s):
            hint = "send one at the start and one at the end of each run"
            message = f"more than {PINGS_PER_S:g} ping a second for one job"
            raise RateLimited(message, hint=hint, retry_after_s=wait_s)

    def take_start(self, job_id: int, now_s: float) -> None:
        """Count a request to a job's start URL. Raises RateLimited if there are too many."""
        if wait_s := self._pings.take(f"start {job_id}", now_s):
            message = f"more than {PINGS_PER_S:g} start a second for one job"
            raise RateLimited(message, hint="wait for retry-after", retry_after_s=wait_s)

    def may_note_refusal(self, job_id: int, now_s: float) -> bool:
        """Count a refusal of a start URL; return False if there are too many to record each."""
        return not self._pings.take(f"refusal {job_id}", now_s)
