"""Queues for other programs, as Redis streams or lists."""

from collections.abc import Sequence

from redis.exceptions import ResponseError

from everbell.domain.errors import StoreError, StoreUnknownOutcome
from everbell.ports.queue import Message
from everbell.queues.redis.connection import Word
from everbell.queues.redis.link import Link, words

CHUNK = 500
CHUNK_BYTES = 1_048_576
"""Maximum messages and bytes in one command, because Redis serves no other client meanwhile."""

# One script for many messages takes a tenth of the time of single commands, and its limit is exact.
_PUT = """
local key, kind, most = KEYS[1], ARGV[1], tonumber(ARGV[2])
local length = redis.call(kind == 'stream' and 'XLEN' or 'LLEN', key)
local stored = 0
for i = 3, #ARGV, 2 do
  if most > 0 and length + stored >= most then break end
  if kind == 'stream' then
    redis.call('XADD', key, '*', 'id', ARGV[i], 'message', ARGV[i + 1])
  else
    redis.call('LPUSH', key, ARGV[i + 1])
  end
  stored = stored + 1
end
return stored
"""


class RedisMessages:
    """Implements ``MessageQueues``.

    An entry of a stream has the fields ``id`` and ``message``. A list gets only the message's body,
    which is pushed onto its left end.
    """

    def __init__(self, link: Link) -> None:
        self._link = link
        self._connection = link.new_connection()

    @property
    def problem(self) -> str:
        """The server's problem; "" = no problem."""
        return self._link.problem

    async def reach(self) -> str:
        """Connect, waiting briefly for an unavailable server. Return its problem; "" = none."""
        if not await self._link.up(self._link.timeout_s):
            return self._link.problem
        try:
            await self._connection.reach()
        except StoreError as error:
            self._link.lost(error)
            return self._lost(error)
        return ""

    async def put(self, messages: Sequence[Message]) -> Sequence[str]:
        """Store messages, many in one command. Return the problem of each; "" = it was stored."""
        if not self._link.healthy:
            return [self._link.problem] * len(messages)
        groups = _groups(messages)
        commands = [_command([messages[position] for position in group]) for group in groups]
        try:
            answers = await self._link.execute_on(self._connection, *commands)
        except StoreError as error:
            return [self._lost(error)] * len(messages)
        problems = [""] * len(messages)
        for group, answer in zip(groups, answers, strict=True):
            texts = self._problems([messages[position] for position in group], answer)
            for position, text in zip(group, texts, strict=True):
                problems[position] = text
        return problems

    async def close(self) -> None:
        """Close the connection."""
        await self._connection.drop()

    def _lost(self, error: StoreError) -> str:
        text = f"{error.message}: {self._link.where}; {error.hint}"
        if isinstance(error, StoreUnknownOutcome):
            text += " (the message may have been stored anyway)"
        return text

    def _problems(self, group: Sequence[Message], answer: object) -> list[str]:
        first = group[0]
        if isinstance(answer, ResponseError):
            refusal = words(answer, self._link.where)
            if "WRONGTYPE" in refusal:
                refusal = f"the key does not hold a {first.kind}; see queues.kind and queues.key"
            return [f"queue {first.key}: {refusal}"] * len(group)
        stored = answer if isinstance(answer, int) else 0
        full = (
            f"queue {first.key} holds {first.max_length} messages, its maximum; are its "
            "consumers running, and deleting processed messages? (queues.max_length)"
        )
        return [""] * stored + [full] * (len(group) - stored)


def _groups(messages: Sequence[Message]) -> list[list[int]]:
    """Divide messages, given by position, into groups of limited size with one queue each."""
    groups: list[list[int]] = []
    open_groups: dict[tuple[str, str, int], tuple[list[int], int]] = {}
    for position, message in enumerate(messages):
        queue = (message.key, message.kind, message.max_length)
        group, size = open_groups.get(queue, ([], 0))
        if not group or len(group) >= CHUNK or size >= CHUNK_BYTES:
            group = []
            size = 0
            groups.append(group)
        group.append(position)
        open_groups[queue] = (group, size + len(message.body))
    return groups


def _command(group: Sequence[Message]) -> tuple[Word, ...]:
    first = group[0]
    words: list[Word] = ["EVAL", _PUT, 1, first.key, first.kind, first.max_length]
    for message in group:
        words += (message.id, message.body)
    return tuple(words)
