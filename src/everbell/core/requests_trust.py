"""Makes the library requests trust the same certificate authorities as callbacks.

Chat alerts and traces are sent by libraries that use requests, which ignores the system's store,
``SSL_CERT_FILE`` and ``SSL_CERT_DIR``. Behind a company's inspecting proxy, nothing would arrive.

Only the extras ``chat`` and ``otel`` install requests, so import this module where it is needed.
"""

import ssl
from typing import Any

import requests
from requests.adapters import HTTPAdapter

from everbell.tls import client_context


class TlsSession(requests.Session):  # type: ignore[misc]
    """A session with our TLS context. ``trusts_system`` adds the system's authorities."""

    def __init__(self, *, trusts_system: bool = True) -> None:
        super().__init__()
        self.mount("https://", _ContextAdapter(client_context(trusts_system=trusts_system)))


class _ContextAdapter(HTTPAdapter):  # type: ignore[misc]
    """Gives its connections a TLS context.

    For each connection, requests adds those of certifi or ``REQUESTS_CA_BUNDLE`` to that context.
    So public servers stay trusted, even if ``SSL_CERT_FILE`` has only a private authority.
    """

    def __init__(self, context: ssl.SSLContext) -> None:
        self._context = context
        super().__init__()

    def init_poolmanager(self, *args: Any, **options: Any) -> None:
        options["ssl_context"] = self._context
        super().init_poolmanager(*args, **options)

    def proxy_manager_for(self, proxy: str, **options: Any) -> Any:
        options["ssl_context"] = self._context
        if proxy.lower().startswith("https:"):  # the proxy has a certificate too
            options["proxy_ssl_context"] = self._context
        return super().proxy_manager_for(proxy, **options)
