"""Counts, logs and slows down failed logins and refused requests.

Each node of a cluster counts separately.
"""

import asyncio
import logging
from collections import OrderedDict
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext

from everbell.domain.errors import AuthenticationError, EverbellError, ForbiddenError
from everbell.serving.limits import MAX_BUCKETS, RateLimited

_log = logging.getLogger("everbell.api")
MINUTE_S = 60.0
LOG_EVERY_S = 10.0


class Refusals:
    """Failed logins of the last minute by address. Lives as long as the application.

    Above the limit, failed logins get the status 429. They are still checked, so that a correct
    secret is accepted, but one at a time, so that guessing needs only one database query at once.
    """

    def __init__(self, max_failures: int) -> None:
        self._max_failures = max_failures
        self._failures: OrderedDict[str, tuple[int, float]] = OrderedDict()
        self._checking = asyncio.Lock()
        self._not_logged = 0
        self._logged_s: float | None = None

    def throttle(self, address: str, now_s: float) -> AbstractAsyncContextManager[None]:
        """Return a context to hold while a login is checked."""
        return self._checking if self._wait_s(address, now_s) else nullcontext()

    @asynccontextmanager
    async def login(
        self, address: str, now_s: float, wrong: type[EverbellError] = AuthenticationError
    ) -> AsyncIterator[None]:
        """Throttle a login in the block, and count the error ``wrong``. Raises RateLimited."""
        async with self.throttle(address, now_s):
            try:
                yield
            except wrong:
                self.failed(address, now_s)
                raise

    def failed(self, address: str, now_s: float) -> None:
        """Count a failed login. Raises RateLimited if there were too many before."""
        wait_s = self._wait_s(address, now_s)
        if wait_s:
            raise RateLimited(
                f"{self._max_failures} failed logins from this address within a minute:"
                " limit exceeded",
                hint="check the API key and its secret (setting api.max_failures)",
                retry_after_s=wait_s,
            )
        count, since_s = self._failures.get(address, (0, now_s))
        if now_s - since_s >= MINUTE_S:
            count = 0
            since_s = now_s
        self._failures[address] = (count + 1, since_s)
        self._failures.move_to_end(address)
        if len(self._failures) > MAX_BUCKETS:
            self._failures.popitem(last=False)

    def _wait_s(self, address: str, now_s: float) -> float:
        """Return how long failed logins of an address still get 429, in seconds; 0 = they don't."""
        count, since_s = self._failures.get(address, (0, now_s))
        if not self._max_failures or count < self._max_failures:
            return 0.0
        return max(0.0, MINUTE_S - (now_s - since_s))

    def note(self, error: EverbellError, request: str, address: str, now_s: float) -> None:
        """Log a refusal, but not too often, and without keys or secrets."""
        if not isinstance(error, AuthenticationError | ForbiddenError | RateLimited):
            return
        if self._logged_s is not None and now_s - self._logged_s < LOG_EVERY_S:
            self._not_logged += 1
            return
        more = f" ({self._not_logged} more since the last such line)" if self._not_logged else ""
        _log.warning("refused %s from %s: %s%s", request, address or "?", error.message, more)
        self._logged_s = now_s
        self._not_logged = 0
