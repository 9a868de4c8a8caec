"""Deals with the libraries of an application that has a node inside it.

Everbell adapts to libraries such as Sentry and gevent, but only if the application has imported
them. It never imports them itself.
"""

import sys
from types import ModuleType
from typing import Any, Protocol


class _HttpSession(Protocol):
    @property
    def trace_configs(self) -> list[Any]: ...


def untraced[Session: _HttpSession](session: Session) -> Session:
    """Hide the requests of a new aiohttp session from the application's tracing, and return it.

    Sentry and OpenTelemetry add themselves to each session of the process, and record whole URLs.
    The URLs of callbacks, alerts and monitors contain secrets.
    """
    session.trace_configs.clear()
    return session


def loaded_module(name: str) -> ModuleType | None:
    """Return a module if its import has ended.

    ``sys.modules`` also has modules that another thread is importing, which lack some of their
    names. Waiting for that thread would block the node's event loop.
    """
    module = sys.modules.get(name)
    if module is None:
        return None
    # The flag by which Python's own import recognizes an unfinished module.
    spec = getattr(module, "__spec__", None)
    is_unfinished = getattr(spec, "_initializing", False)
    return None if is_unfinished else module
