"""Sends requests to the API of this process, so that its rules apply to commands too."""

from collections.abc import Mapping
from typing import Any, NamedTuple
from urllib.parse import urlencode

import msgspec
lazy from starlette.types import ASGIApp, Message, Scope

from everbell.serving.auth import LOCAL_FLAG


class ProblemAnswer(Exception):
    """The API refused a request; ``problem`` is its response."""

    def __init__(self, problem: dict[str, Any]) -> None:
        super().__init__(problem["detail"])
        self.problem = problem


class Caller(NamedTuple):
    """Who sends a request: its headers and IP address; ``local`` = as this process itself."""

    headers: Mapping[str, str] = {}
    address: str = ""
    local: bool = False


async def call_api(
    app: ASGIApp,
    caller: Caller,
    route: str,
    body: Mapping[str, Any] | None = None,
    **query: str | None,
) -> dict[str, Any]:
    """Return the response to a request, such as ``GET /jobs``. Raises ProblemAnswer."""
    method, _, path = route.partition(" ")
    request_body = b"" if body is None else msgspec.json.encode(body)
    headers = {**caller.headers, "content-type": "application/json"}
    parameters = {name: value for name, value in query.items() if value is not None}
    scope: Scope = {
        "type": "http",
        "asgi": {"version": "3.0", "spec_version": "2.4"},
        "http_version": "1.1",
        "method": method,
        "scheme": "http",
        "path": path,
        "raw_path": path.encode(),
        "root_path": "",
        "query_string": urlencode(parameters).encode(),
        "headers": [(name.encode(), value.encode()) for name, value in headers.items() if value],
        "client": (caller.address, 0),
        "server": ("localhost", 0),
        LOCAL_FLAG: caller.local,
    }
    status = 0
    parts = []

    async def receive() -> Message:
        return {"type": "http.request", "body": request_body}

    async def send(message: Message) -> None:
        nonlocal status
        status = message.get("status", status)
        parts.append(message.get("body", b""))

    await app(scope, receive, send)
    response_body = b"".join(parts) or b'{"data":null,"success":true}'  # 204 has no body
    answer: dict[str, Any] = msgspec.json.decode(response_body)
    if status >= 400:
        raise ProblemAnswer(answer)
    return answer
