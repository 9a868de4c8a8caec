"""Lets TLS connections that were closed finish before their event loop ends.

Closing TLS takes a round trip, and libraries such as redis-py and aiohttp don't wait for it. If the
loop ends first, the socket stays open, and its ResourceWarning fails whichever test is running when
it is collected. A connection that nothing has closed isn't awaited, so it still fails a test.
"""

import asyncio
import time
from asyncio.selector_events import BaseSelectorEventLoop
from asyncio.sslproto import SSLProtocol, SSLProtocolState

CLOSING = {SSLProtocolState.FLUSHING, SSLProtocolState.SHUTDOWN}
PATIENCE_S = 5


def _has_closing_connection(loop):
    protocols = [transport.get_protocol() for transport in list(loop._transports.values())]
    return any(isinstance(it, SSLProtocol) and it._state in CLOSING for it in protocols)


def install():
    """Add the wait to a step that `asyncio.run` and pytest-asyncio take before closing a loop."""
    shutdown_asyncgens = BaseSelectorEventLoop.shutdown_asyncgens

    async def shutdown_and_wait(loop):
        await shutdown_asyncgens(loop)
        end = time.monotonic() + PATIENCE_S
        while _has_closing_connection(loop) and time.monotonic() < end:
            await asyncio.sleep(0.005)

    BaseSelectorEventLoop.shutdown_asyncgens = shutdown_and_wait
