"""Wakes up other nodes through Redis' publish and subscribe.

A node that has queued a run or changed a job sends a notification, so that the others poll the
database now. The message has no content besides its sender. Nodes also poll regularly, so a lost
notification only causes a short delay, and errors are never passed to the caller.
"""

import asyncio
import logging
from collections.abc import Callable

from redis.exceptions import ResponseError

from everbell.domain.errors import StoreError, StoreUnavailable
from everbell.queues.redis.connection import translate
from everbell.queues.redis.link import BackgroundTask, Link, end

log = logging.getLogger(__name__)

IDLE_S = 5.0
"""After this long without a message, a PING checks the connection."""


class RedisWakeUps:
    """Implements ``WakeUps``. ``me`` names this process, which ignores its own notifications."""

    def __init__(self, link: Link, channel: str, me: str, idle_s: float = IDLE_S) -> None:
        self._link = link
        self._channel = channel
        self._me = me.encode()
        self._idle_s = idle_s
        self._connection = link.new_connection()
        """Only for listening: a subscribed connection can't publish."""
        self._pending = 0
        """Calls of ``notify`` since the last message was sent. One message serves them all."""
        self._sending = BackgroundTask(self._publish)
        self._listeners: list[Callable[[], None]] = []
        self._listening: asyncio.Task[None] | None = None

    async def notify(self) -> None:
        """Notify in the background; pending notifications are merged."""
        if self._link.healthy:
            self._pending += 1
            self._sending.begin()

    def listen(self, on_notify: Callable[[], None]) -> None:
        """Call ``on_notify`` for notifications of other processes, and after a lost connection."""
        self._listeners.append(on_notify)
        if self._listening is None:
            self._listening = asyncio.get_running_loop().create_task(self._listen())

    async def close(self) -> None:
        """Stop listening. A pending notification is still sent."""
        self._listeners.clear()
        await end(self._listening)
        await self._sending.finish(self._link.timeout_s if self._link.healthy else 0.0)
        await self._connection.drop()

    async def _publish(self) -> bool:
        """Send one message; return whether ``notify`` was called meanwhile, so another is due."""
        self._pending = 0
        try:
            await self._link.ask(("PUBLISH", self._channel, self._me))
        except StoreError:
            self._pending = 0  # Redis is unavailable, so drop the newer notifications too
        return self._pending > 0

    async def _listen(self) -> None:
        """Stay subscribed until cancelled, and subscribe again after each failure."""
        was_disconnected = False
        while True:
            if not await self._link.up(self._idle_s):
                was_disconnected = True
                continue
            try:
                await self._subscribe()
                if was_disconnected:  # notifications may have been missed meanwhile
                    self._call()
                await self._receive()
            except StoreError as error:
                was_disconnected = True
                self._link.lost(error)
                await self._link.clock.sleep(0.05)  # so that repeated failures don't spin

    async def _subscribe(self) -> None:
        """Subscribe to the channel. Raises StoreError, even if the server refuses."""
        # Begin with a new connection: the old one may be broken, or have unread replies.
        await self._connection.drop()
        [answer] = await self._connection.call(("SUBSCRIBE", self._channel))
        if isinstance(answer, ResponseError):
            # The server is up but refuses, as without the permission. Don't ask again at once.
            await self._link.clock.sleep(1.0)
            raise translate(answer, sent=False)

    async def _receive(self) -> None:
        """Pass on notifications until the connection fails. Raises StoreError then."""
        pinged = False
        while True:
            wait_s = self._link.timeout_s if pinged else self._idle_s
            message = await self._connection.receive(wait_s)
            if message is None and pinged:
                raise StoreUnavailable("Redis does not answer in time", hint="check the server")
            if message is None:
                await self._connection.send("PING")
                pinged = True
                continue
            pinged = False
            # A notification is `message`, the channel and the sender; a PING's reply is shorter.
            if message[0] == b"message" and message[2] != self._me:
                self._call()

    def _call(self) -> None:
        for on_notify in self._listeners:
            on_notify()
