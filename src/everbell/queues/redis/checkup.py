"""Finds out whether a Redis server can do a node's work. The checks change no data."""

from redis.exceptions import ResponseError

from everbell.config.schema import Queues, Redis
from everbell.queues.redis.connection import Word
from everbell.queues.redis.link import Link, words

_UNSUPPORTED_MODES = {b"sentinel": "a Sentinel", b"cluster": "part of a Redis Cluster"}


async def why_unusable(link: Link, redis: Redis, queues: Queues) -> str:
    """Return the problem and its remedy, as in ``Link.problem``; "" = none. Raises StoreError."""
    [hello] = await link.ask(("HELLO", 2))  # unlike INFO, this needs no permission
    if isinstance(hello, list):
        mode = dict(zip(hello[::2], hello[1::2], strict=True)).get(b"mode", b"")
        if kind := _UNSUPPORTED_MODES.get(mode):
            hint = "set redis.addr to a primary server without cluster mode"
            return f"{link.where} is {kind}, which Everbell can't use; {hint}"

    commands: list[tuple[Word, ...]] = [
        ("PING",),
        ("XDEL", redis.job_store, "0-0"),  # counts as a write, but no entry can have this id
        ("SMEMBERS", redis.process_store),
        ("PUBLISH", redis.channel, "doctor"),  # only makes the nodes look for changes
    ]
    for driver in queues.drivers:
        key = queues.key.replace("{driver}", driver)
        commands.append(("EVAL", "return 0", 1, key))
    for command, answer in zip(commands, await link.ask(*commands), strict=True):
        if isinstance(answer, ResponseError):
            return words(answer, f"{command[0]!s} on {link.where}")
    return ""


async def evicting_policy(link: Link) -> str:
    """Return the policy by which a server may delete queues; "" = none, or it doesn't tell.

    Raises StoreError.
    """
    [answer] = await link.ask(("INFO", "memory"))
    if not isinstance(answer, bytes):
        return ""
    lines = answer.decode(errors="replace").splitlines()
    memory = dict(line.split(":", 1) for line in lines if ":" in line)
    policy = memory.get("maxmemory_policy", "")
    has_limit = memory.get("maxmemory") != "0"
    return policy if has_limit and policy.startswith("allkeys-") else ""
