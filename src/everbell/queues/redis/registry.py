"""The list of live processes: a Redis set of their names, and a hash for each."""

import msgspec
from redis.exceptions import ResponseError

from everbell.domain.errors import StoreError, StoreUnavailable
from everbell.ports.registry import ProcessInfo
from everbell.queues.redis.link import BackgroundTask, Link, words


class RedisRegistry:
    """Implements ``Registry``.

    ``store`` is the Redis key of the set of names. Each process also has the hash ``STORE:NAME``,
    which expires unless the process refreshes it.
    """

    def __init__(self, link: Link, store: str) -> None:
        self._link = link
        self._store = store
        self._newest: tuple[ProcessInfo, float] | None = None
        """The values and the lease that ``_send`` has yet to write; None = there are none."""
        self._sweep_at = link.clock.monotonic()
        self._sending = BackgroundTask(self._send)

    async def refresh(self, member: ProcessInfo, lease_s: float) -> None:
        """Store current values in the background."""
        if self._link.healthy:
            self._newest = (member, lease_s)
            self._sending.begin()

    async def leave(self, name: str) -> None:
        """Remove the member; if the server is unavailable, the entry expires."""
        self._newest = None
        await self._sending.finish(self._link.timeout_s if self._link.healthy else 0.0)
        if self._link.healthy:
            try:
                await self._link.ask(("SREM", self._store, name), ("DEL", self._key(name)))
            except StoreError:
                return

    async def members(self) -> list[ProcessInfo]:
        """Return the live members by name. Raises StoreUnavailable."""
        names = sorted(await self._names())
        if not names:
            return []
        answers = await self._link.ask(*(("HGETALL", self._key(name)) for name in names))
        members = []
        for name, answer in zip(names, answers, strict=True):
            if answer and not isinstance(answer, ResponseError):
                fields = {
                    key.decode(errors="replace"): value.decode(errors="replace")
                    for key, value in zip(answer[::2], answer[1::2], strict=True)
                }
                members.append(_member(name, fields))
        return members

    async def close(self) -> None:
        """Stop background tasks."""
        await self._sending.finish(0.0)

    def _key(self, name: str) -> str:
        return f"{self._store}:{name}"

    async def _names(self) -> list[str]:
        [names] = await self._link.ask(("SMEMBERS", self._store))
        if isinstance(names, ResponseError):
            raise StoreUnavailable(words(names, self._link.where), hint="see redis.process_store")
        return [name.decode(errors="replace") for name in names]

    async def _send(self) -> bool:
        """Write the newest values; return whether newer ones arrived, so it must run again."""
        if self._newest is None:
            return False
        member, lease_s = self._newest
        self._newest = None
        key = self._key(member.name)
        fields = []
        for name, value in msgspec.structs.asdict(member).items():
            fields += [name, str(value)]
        try:
            await self._link.ask(
                ("SADD", self._store, member.name),
                ("HSET", key, *fields),
                ("PEXPIRE", key, int(lease_s * 1000)),
            )
            await self._sweep(lease_s)
        except StoreError:
            self._newest = None
        return self._newest is not None

    async def _sweep(self, lease_s: float) -> None:
        """Remove names whose hash has expired.

        A process that returns between the check and the removal loses its name too, but its next
        refresh adds the name again.
        """
        now_s = self._link.clock.monotonic()
        if now_s < self._sweep_at:
            return
        self._sweep_at = now_s + lease_s
        names = await self._names()
        answers = await self._link.ask(*(("EXISTS", self._key(name)) for name in names))
        gone = [name for name, exists in zip(names, answers, strict=True) if exists == 0]
        if gone:
            await self._link.ask(("SREM", self._store, *gone))


def _member(name: str, fields: dict[str, str]) -> ProcessInfo:
    known_fields = {key: fields[key] for key in ProcessInfo.__struct_fields__ if key in fields}
    try:
        return msgspec.convert(known_fields | {"name": name}, ProcessInfo, strict=False)
    except msgspec.ValidationError:
        return ProcessInfo(name=name)
