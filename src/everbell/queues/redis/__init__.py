"""Redis: offers to workers, queues for other programs, notifications, and the list of nodes.

Nothing depends on it: if Redis is lost, flushed or restarted, runs only start a little later.
"""

from collections.abc import Callable

from everbell.config.schema import Queues, Redis
from everbell.domain.errors import StoreError
from everbell.ports.clock import Clock
from everbell.queues.redis import checkup
from everbell.queues.redis.connection import connector, shown
from everbell.queues.redis.link import Link
from everbell.queues.redis.messages import RedisMessages
from everbell.queues.redis.ready import ABANDONED_S, RedisReadyQueue
from everbell.queues.redis.registry import RedisRegistry
from everbell.queues.redis.wakeups import RedisWakeUps

__all__ = ["RedisParts", "open_redis"]


class RedisParts:
    """Everything that one node uses of a Redis server."""

    def __init__(self, redis: Redis, link: Link, me: str, abandoned_s: float) -> None:
        self._settings = redis
        self.link = link
        self.ready = RedisReadyQueue(link, redis.job_store, redis.job_processed, me, abandoned_s)
        self.messages = RedisMessages(link)
        self.wakeups = RedisWakeUps(link, redis.channel, me)
        self.registry = RedisRegistry(link, redis.process_store)

    @property
    def healthy(self) -> bool:
        """Whether the server answers."""
        return self.link.healthy

    @property
    def problem(self) -> str:
        """The problem and what to do about it, without secrets; "" = no problem."""
        return self.link.problem or self.ready.problem

    async def probe(self) -> bool:
        """Return whether the server answers a PING."""
        try:
            await self.link.ask(("PING",))
        except StoreError:
            return False
        return True

    async def why_unusable(self, queues: Queues) -> str:
        """Return why the server can't do a node's work; "" = it can. Raises StoreError."""
        return await checkup.why_unusable(self.link, self._settings, queues)

    async def evicting_policy(self) -> str:
        """Return the policy that may delete queues; "" = none is known. Raises StoreError."""
        return await checkup.evicting_policy(self.link)

    async def close(self) -> None:
        """Close all connections. May be called twice."""
        await self.wakeups.close()
        await self.registry.close()
        await self.ready.close()
        await self.messages.close()
        await self.link.close()


def open_redis(
    redis: Redis,
    clock: Clock,
    me: str,
    path: Callable[[str], str] = str,
    abandoned_s: float = ABANDONED_S,
) -> RedisParts:
    """Return the parts for a server. Connections are opened on demand.

    ``me`` is a unique name of this process; ``path`` resolves file names from the settings. Offers
    that aren't finished within ``abandoned_s`` go to another worker. Raises ConfigError for an
    invalid address or file. An unavailable server raises no error: the node reconnects in the
    background.
    """
    link = Link(connector(redis, path), clock, redis.timeout, shown(redis))
    return RedisParts(redis, link, me, abandoned_s)
