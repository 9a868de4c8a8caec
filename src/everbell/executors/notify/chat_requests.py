"""Gives the chat library our trust in certificates, and learns why its requests fail.

The library calls ``requests.post``, and takes no session or TLS context. For every failed
connection, it only logs "A Connection error occurred".
"""

import contextlib
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

import requests

from everbell.core.requests_trust import TlsSession
from everbell.domain.connection_errors import descriptor_shortage, refused_certificate


@contextlib.contextmanager
def own_sessions() -> Iterator[list[str]]:
    """Make ``requests.post`` use our session; yield a list that collects the causes of failures.

    This affects the whole process, so only use it in the one that sends a single message.
    """
    causes: list[str] = []

    class Session(TlsSession):
        def send(self, request: requests.PreparedRequest, **options: Any) -> requests.Response:
            try:
                return super().send(request, **options)
            except requests.ConnectionError as error:
                if cause := _cause_of(error, request.url or ""):
                    causes.append(cause)
                raise

    original = requests.sessions.Session
    requests.sessions.Session = Session
    try:
        yield causes
    finally:
        requests.sessions.Session = original


def _cause_of(error: requests.ConnectionError, url: str) -> str:
    """Return why a connection failed; "" = we know no more than the library says."""
    # The error's own text has the URL's path, which contains the token of the address.
    host = urlsplit(url).hostname or ""
    if shortage := descriptor_shortage(error):
        return f"can't connect to {host}: {shortage}"
    if isinstance(error, requests.exceptions.ProxyError):
        unavailable = f"the proxy is unavailable, or refused {host}; check https_proxy on the node"
        return refused_certificate(error, "the proxy") or unavailable
    return refused_certificate(error, host)
