"""Connections to queue servers, which pass work and notifications between processes."""

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

from everbell.config.extras import extra_hint
from everbell.config.schema import Redis
from everbell.domain.errors import ConfigError
from everbell.ports.clock import Clock
lazy from everbell.queues.redis import RedisParts


@contextlib.asynccontextmanager
async def opened(
    redis: Redis, clock: Clock, me: str, directory: str | Path
) -> AsyncIterator[RedisParts | None]:
    """Yield this node's connection to the Redis server in the settings, None if there is none.

    ``me`` is a unique name of this process; files of ``redis.tls`` are relative to ``directory``.
    Raises ConfigError, even if only the driver is missing. An unavailable server raises no error.
    """
    if not redis.addr:
        yield None
        return
    try:  # a lazy import would fail only later
        from everbell.queues.redis import open_redis  # noqa: PLC0415
    except ImportError as error:
        if (error.name or "").partition(".")[0] not in {"redis", "hiredis"}:
            raise
        message = "redis.addr is set, but the Redis driver is not installed"
        hint = extra_hint("redis")
        raise ConfigError(message, hint=hint) from error
    parts = open_redis(redis, clock, me, lambda name: str(Path(directory) / name))
    try:
        yield parts
    finally:
        await parts.close()
