"""``/metrics`` for Prometheus. It isn't in the route table, because its response isn't JSON."""

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from everbell.domain.errors import AuthenticationError, StoreError
from everbell.domain.secrets.secrets import hash_secret
from everbell.serving.auth import LOCAL_FLAG, given_credential, identify
from everbell.serving.problems import answer_error
from everbell.usecases.context import Actor, Services

PATH = "/metrics"
IN_USE_S = 900.0
"""A key that hasn't been used for this long is forgotten, because it may have been revoked."""
Render = Callable[[str], Awaitable[tuple[bytes, str]]]
"""Returns body and media type for an ``Accept`` header."""


class _Accepted(NamedTuple):
    """The caller with a key, and when (monotonic) that key was last used."""

    actor: Actor
    at_s: float


def metrics_route(
    services: Services, render: Render, is_database_down: Callable[[], bool] = lambda: False
) -> Route:
    """Return the route; ``telemetry.metrics_login`` decides whether it needs a login."""
    login = _Login(services, is_database_down)

    async def answer(request: Request) -> Response:
        try:
            if services.settings.telemetry.metrics_login:
                await login.check(request)
            body, media = await render(request.headers.get("accept", ""))
        except Exception as error:  # noqa: BLE001  (HTTP boundary)
            request_id = "req_" + services.entropy.token_bytes(8).hex()
            return answer_error(error, PATH, request_id)
        headers = {"cache-control": "no-store", "x-content-type-options": "nosniff"}
        return Response(body, headers=headers, media_type=media)

    return Route(PATH, answer, methods=["GET"], include_in_schema=False)


class _Login:
    """Checks the keys of scrapers. While the database is down, it accepts those that it knows."""

    def __init__(self, services: Services, is_database_down: Callable[[], bool]) -> None:
        self._services = services
        self._is_database_down = is_database_down
        self._accepted: dict[str, _Accepted] = {}

    async def check(self, request: Request) -> None:
        """Raise AuthenticationError, ForbiddenError, RateLimited or StoreError."""
        actor = await self._identify(request)
        if actor.credential_id:
            now_s = self._services.clock.monotonic()
            request.app.state.limits.take(str(actor.credential_id), now_s)
        actor.require("read")
        actor.require_all_projects("the figures")

    async def _identify(self, request: Request) -> Actor:
        if request.scope.get(LOCAL_FLAG) is True:
            return await identify(self._services, request)
        digest = hash_secret(self._services.secret_key, repr(given_credential(request)))
        now_s = self._services.clock.monotonic()
        self._accepted = {
            key: other for key, other in self._accepted.items() if now_s - other.at_s < IN_USE_S
        }
        accepted = self._accepted.get(digest)
        if accepted is not None:
            self._accepted[digest] = _Accepted(accepted.actor, now_s)
            if self._is_database_down():
                return accepted.actor
        try:
            actor = await identify(self._services, request)
        except AuthenticationError:
            self._accepted.pop(digest, None)
            raise
        except StoreError:
            if accepted is None:
                raise
            return accepted.actor
        self._accepted[digest] = _Accepted(actor, now_s)
        return actor
