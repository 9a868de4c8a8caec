"""Virtual time for real HTTP clients and servers, which talk over pairs of sockets."""

import asyncio
import math
import selectors
import socket


class _Selector(selectors.DefaultSelector):
    def __init__(self, threads_are_busy):
        super().__init__()
        self.now = 0.0
        self._threads_are_busy = threads_are_busy

    def select(self, timeout=None):
        # asyncio fires a timer up to a nanosecond early. A task that then waits for the rest of the
        # time would wait forever, unless each pass takes some time.
        self.now = math.nextafter(self.now, math.inf)
        if timeout and self._threads_are_busy():
            return super().select(0.001)
        events = super().select(0)
        if not events:
            self.now += timeout
        return events


class NetworkLoop(asyncio.SelectorEventLoop):
    """Jumps to the next timer when no socket has data, unless ``threads_are_busy``.

    ``servers`` has a protocol factory for each port that accepts connections.
    ``handshake_s``: how long each new connection blocks the loop, as TLS does on a slow machine.
    """

    def __init__(self):
        self.threads_are_busy = bool
        self._clock = _Selector(lambda: self.threads_are_busy())
        self.servers = {}
        self.handshake_s = 0.0
        self._called = {}
        super().__init__(self._clock)

    def time(self):
        return self._clock.now

    def block(self, seconds):
        """Let time pass in which nothing runs."""
        self._clock.now += seconds

    async def sock_connect(self, sock, address):
        if address[1] not in self.servers:
            raise ConnectionRefusedError
        self._called[sock] = self.servers[address[1]]

    async def create_connection(self, protocol_factory, *, sock, **options):
        self.block(self.handshake_s)
        server = self._called.pop(sock)
        sock.close()
        near, far = socket.socketpair()
        self._make_socket_transport(far, server())
        far.setblocking(False)
        return await super().create_connection(protocol_factory, sock=near)
