"""Tells worker nodes about queued runs, through a Redis stream with a consumer group.

When a node queues runs in the database for other nodes, it also *offers* their keys here, so that a
worker needn't find them by polling. Each entry of the stream is one offer with up to 100 keys. A
worker (a *taker*) reads it, claims the runs in the database, and deletes the entry.

An offer is only a hint. If it is lost, workers still find the runs in the database, and if it is
repeated, only one claim succeeds. So when Redis fails, this module simply drops offers.
"""

import logging
from collections.abc import Sequence
from itertools import batched, islice
from typing import Any

from redis.exceptions import ResponseError

from everbell.domain.errors import NotFoundError, StoreError
from everbell.domain.run import RunKey
from everbell.ports.queue import Offer
from everbell.queues.redis.connection import Word
from everbell.queues.redis.link import BackgroundTask, Link, words

log = logging.getLogger(__name__)

KEYS_PER_ENTRY = 100
"""Keys in one entry. An entry costs the same with one key or with a hundred."""
ENTRIES = 50
"""Entries in one write."""
READ = 100
"""Most entries in one read. They may have more keys than the worker wants, and ``_cut`` has to
write those back, so this also limits that write."""
WAITING_MAX = 100_000
"""Maximum keys that wait to be sent. Beyond that, the oldest are dropped."""
LENGTH_MAX = 10_000
"""Approximate maximum length of the stream if no worker takes entries."""
ABANDONED_S = 10.0
"""An entry that was taken but not finished for this long goes to another worker."""
TIDY_S = 60.0
"""How often the consumers of ended processes are removed from the group."""
GONE_MS = 3_600_000
"""A consumer without entries that took nothing for this long belongs to a process that ended."""


class RedisReadyQueue:
    """Implements ``ReadyQueue`` with the stream ``stream``, read by the group ``group``.

    Entries that aren't finished within ``abandoned_s`` go to another worker.
    """

    def __init__(
        self,
        link: Link,
        stream: str,
        group: str,
        consumer: str,
        abandoned_s: float = ABANDONED_S,
    ) -> None:
        self._link = link
        self._connection = link.new_connection()
        self._stream = stream
        self._group = group
        self._consumer = consumer
        self._abandoned_s = abandoned_s
        self._keys: list[RunKey] = []
        """Offered keys that haven't been sent yet."""
        self._ended: list[str] = []
        """The ids of finished entries that haven't been deleted yet."""
        # Why Redis refuses writes ("offers") and reads ("takers"); "" = it doesn't. Writes can be
        # refused while reads work, so a successful read must not clear their problem.
        self._refused = {"offers": "", "takers": ""}
        self._keys_per_offer = 1
        """The average in the last read. Callers ask for keys, but Redis counts in entries."""
        self._cursor: bytes = b"0-0"
        """Where the search for abandoned entries continues; ``0-0`` = at the start."""
        self._reclaim_at = link.clock.monotonic() + abandoned_s / 2
        self._tidy_at = link.clock.monotonic() + TIDY_S
        self._sending = BackgroundTask(self._send)

    @property
    def healthy(self) -> bool:
        """Whether offers reach the workers."""
        return self._link.healthy and not any(self._refused.values())

    @property
    def problem(self) -> str:
        """Why offers don't reach the workers; "" = they do."""
        refusals = (text for text in self._refused.values() if text)
        return self._link.problem or next(refusals, "")

    async def offer(self, keys: Sequence[RunKey]) -> None:
        """Offer keys in the background. They are dropped while the server is unavailable."""
        if keys and self._link.healthy:
            self._keys.extend(keys)
            del self._keys[: max(0, len(self._keys) - WAITING_MAX)]
            self._sending.begin()

    async def take(self, limit: int, wait_s: float) -> Sequence[Offer]:
        """Return abandoned offers if there are any, or else new ones."""
        if limit <= 0 or not await self._link.up(wait_s):
            return []
        try:
            offers = await self._abandoned(limit) or await self._new(limit, wait_s)
            return await self._cut(offers, limit)
        except StoreError:
            return []

    async def done(self, offers: Sequence[Offer]) -> None:
        """Delete offers in the background."""
        if offers and self._link.healthy:
            self._ended.extend(offer.id for offer in offers)
            self._sending.begin()

    async def close(self) -> None:
        """Send pending offers if the server is available, then leave the group if possible."""
        try:
            await self._sending.finish(self._link.timeout_s if self._link.healthy else 0.0)
            if self._link.healthy:
                await self._leave()
        except StoreError:
            pass
        finally:
            await self._connection.drop()

    # --- sending ---------------------------------------------------------------------------

    async def _send(self) -> bool:
        """Write one batch of offers, and delete finished entries; return whether more are left."""
        keys = self._keys[: KEYS_PER_ENTRY * ENTRIES]
        self._keys = self._keys[KEYS_PER_ENTRY * ENTRIES :]
        ended = self._ended[: KEYS_PER_ENTRY * 10]
        self._ended = self._ended[KEYS_PER_ENTRY * 10 :]
        commands = self._entries(keys)
        added = len(commands)
        commands += self._forget(ended)
        try:
            answers = await self._link.ask(*commands)
        except StoreError:
            self._keys.clear()
            self._ended.clear()
            return False
        if added:
            self._record_refusals("offers", answers[:added])
        return bool(self._keys or self._ended)

    def _entries(self, keys: Sequence[RunKey]) -> list[tuple[Word, ...]]:
        """Return the commands that offer these keys."""
        return [self._entry(batch) for batch in batched(keys, KEYS_PER_ENTRY, strict=False)]

    def _entry(self, keys: Sequence[RunKey]) -> tuple[Word, ...]:
        text = " ".join([key.id for key in keys])
        return ("XADD", self._stream, "MAXLEN", "~", LENGTH_MAX, "*", "keys", text)

    def _forget(self, ids: Sequence[str]) -> list[tuple[Word, ...]]:
        if not ids:
            return []
        return [("XACK", self._stream, self._group, *ids), ("XDEL", self._stream, *ids)]

    def _record_refusals(self, side: str, answers: Sequence[Any]) -> None:
        """Note whether the stream accepts offers or readers. The latest refusal is kept."""
        errors = [answer for answer in answers if isinstance(answer, ResponseError)]
        if not errors:
            self._refused[side] = ""
            # Assume that a stream that accepts entries can be read too. The next read checks that.
            if side == "offers":
                self._refused["takers"] = ""
            return
        refusal = words(errors[-1], self._link.where)
        if not self._refused[side]:
            log.warning("%s are refused (redis.job_store): %s", side, refusal)
        self._refused[side] = f"redis.job_store {self._stream!r}: {refusal}"

    # --- taking ----------------------------------------------------------------------------

    async def _new(self, limit: int, wait_s: float) -> list[Offer]:
        """Read entries that no worker has taken yet, with about ``limit`` keys in total."""
        count = min(READ, max(1, limit // self._keys_per_offer))
        block_ms = int(wait_s * 1000)
        block: tuple[Word, ...] = ("BLOCK", block_ms) if block_ms > 0 else ()
        command = (
            "XREADGROUP", "GROUP", self._group, self._consumer, "COUNT", count, *block,
            "STREAMS", self._stream, ">",
        )  # fmt: skip
        [answer] = await self._link.execute_on(self._connection, command, wait_s=wait_s)
        if isinstance(answer, ResponseError):
            if not await self._make_group(answer, wait_s):
                return []
            [answer] = await self._link.execute_on(self._connection, command, wait_s=wait_s)
            if isinstance(answer, ResponseError):
                return []  # flushed again just now
        self._record_refusals("takers", [])
        if not answer:
            return []
        _stream, entries = answer[0]
        offers = await self._read(entries)
        if offers:
            key_count = sum(len(offer.keys) for offer in offers)
            self._keys_per_offer = max(1, key_count // len(offers))
        return offers

    async def _abandoned(self, limit: int) -> list[Offer]:
        """Take entries that other workers took long ago and didn't finish."""
        now_s = self._link.clock.monotonic()
        if now_s < self._reclaim_at:
            return []
        count = min(READ, max(1, limit // self._keys_per_offer))
        command = (
            "XAUTOCLAIM", self._stream, self._group, self._consumer,
            int(self._abandoned_s * 1000), self._cursor, "COUNT", count,
        )  # fmt: skip
        [answer] = await self._link.execute_on(self._connection, command)
        if isinstance(answer, ResponseError):
            self._reclaim_at = now_s + self._abandoned_s / 2
            return []  # there is no group yet; reading new entries creates it
        self._cursor, entries, *_ = answer
        if self._cursor == b"0-0":  # the search has reached the end
            self._reclaim_at = now_s + self._abandoned_s / 2
            await self._tidy(now_s)
        return await self._read(entries)

    async def _make_group(self, error: ResponseError, wait_s: float) -> bool:
        """Create the group if it is missing (a new or flushed server); otherwise wait a little."""
        if str(error).startswith(("NOGROUP", "UNBLOCKED")):
            create = ("XGROUP", "CREATE", self._stream, self._group, "0", "MKSTREAM")
            [answer] = await self._link.execute_on(self._connection, create)
            if not isinstance(answer, ResponseError) or str(answer).startswith("BUSYGROUP"):
                return True
            error = answer
        self._record_refusals("takers", [error])
        await self._link.clock.sleep(min(wait_s, 1.0))
        return False

    async def _read(self, entries: Sequence[Any]) -> list[Offer]:
        offers: list[Offer] = []
        invalid_ids: list[str] = []
        for entry in entries:
            if not entry or entry[1] is None:
                continue  # dropped because of the maximum length of the stream
            entry_id = entry[0].decode()
            fields = entry[1]
            try:
                text = _as_dict(fields)[b"keys"].decode()
                keys = tuple(RunKey.parse(run_id) for run_id in text.split(" "))
            except NotFoundError, KeyError, ValueError:
                invalid_ids.append(entry_id)
            else:
                offers.append(Offer(id=entry_id, keys=keys))
        if invalid_ids:
            log.warning(
                "removed entries of %r that are not offers: %s", self._stream, invalid_ids[:3]
            )
            await self._link.execute_on(self._connection, *self._forget(invalid_ids))
        return offers

    async def _cut(self, offers: Sequence[Offer], limit: int) -> list[Offer]:
        """Keep the first ``limit`` keys, and offer the rest again as new entries."""
        taken: list[Offer] = []
        surplus_keys: list[RunKey] = []
        unused_ids: list[str] = []
        room = limit
        for offer in offers:
            if len(offer.keys) > room:
                surplus_keys.extend(islice(offer.keys, room, None))
            if room:
                taken.append(Offer(id=offer.id, keys=offer.keys[:room]))
            else:
                unused_ids.append(offer.id)
            room = max(0, room - len(offer.keys))
        if surplus_keys:
            commands = self._entries(surplus_keys) + self._forget(unused_ids)
            await self._link.execute_on(self._connection, *commands)
        return taken

    async def _tidy(self, now_s: float) -> None:
        """Remove consumers of processes that ended long ago."""
        if now_s < self._tidy_at:
            return
        self._tidy_at = now_s + TIDY_S
        [consumers] = await self._link.execute_on(
            self._connection, ("XINFO", "CONSUMERS", self._stream, self._group)
        )
        if isinstance(consumers, ResponseError):
            return
        for fields in consumers:
            consumer = _as_dict(fields)
            if consumer[b"pending"] == 0 and consumer[b"idle"] > GONE_MS:
                remove = ("XGROUP", "DELCONSUMER", self._stream, self._group, consumer[b"name"])
                await self._link.execute_on(self._connection, remove)

    async def _leave(self) -> None:
        """Leave the group, unless that would lose entries that this consumer hasn't finished."""
        pending = ("XPENDING", self._stream, self._group, "-", "+", 1, self._consumer)
        [pending_entries] = await self._link.execute_on(self._connection, pending)
        if pending_entries == []:
            remove = ("XGROUP", "DELCONSUMER", self._stream, self._group, self._consumer)
            await self._link.execute_on(self._connection, remove)


def _as_dict(fields: Sequence[Any]) -> dict[bytes, Any]:
    """Read a reply in which names and values alternate."""
    return dict(zip(fields[::2], fields[1::2], strict=True))
