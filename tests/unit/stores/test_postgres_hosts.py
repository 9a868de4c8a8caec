"""The hosts of a URL are tried in the most promising order, and never lead to an old primary."""

import asyncio
from unittest.mock import Mock

import asyncpg
import pytest

from everbell.stores.postgres.errors import OldPrimary
from everbell.stores.postgres.hosts import FURTHER_HOSTS_S, Hosts, Login
from everbell.stores.postgres.primary import Timeline
from everbell.stores.postgres.url import for_driver
from everbell.testing.virtual import SimClock, VirtualLoop

STANDBY = asyncpg.TargetServerAttributeNotMatched("it only reads")


@pytest.mark.parametrize(
    ("url", "each"),
    [
        ("postgresql://u:p%2Cw@a:1,[::1]:2/db", ["://u:p%2Cw@a:1/db", "://u:p%2Cw@[::1]:2/db"]),
        ("postgresql://a,b?sslmode=require", ["://a?sslmode=require", "://b?sslmode=require"]),
        ("postgresql://u@/db?host=a,b&port=1", ["?host=a&port=1", "?host=b&port=1"]),
        ("postgresql:///db?host=a,b&port=1,2", ["?host=a&port=1", "?host=b&port=2"]),
        ("postgresql:///db?host=a,b", ["?host=a", "?host=b"]),
        ("postgresql:///db?service=main", ["postgresql:///db?service=main"]),
    ],
)
def test_a_url_is_split_by_host(url, each):
    texts = [host.text for host in for_driver(url).for_each_host()]
    assert [text[-len(end) :] for text, end in zip(texts, each, strict=True)] == each


async def tried(hosts, **failures):
    """Return the hosts that one connection tries; all but those in ``failures`` accept it."""
    names = []

    async def log_in(url):
        names.append(url.base.removeprefix("postgresql://"))
        if names[-1] in failures:
            raise failures[names[-1]]
        return Login(Mock(), None)

    await hosts.connect(log_in)
    return "".join(names)


async def test_the_last_good_host_is_first_unless_it_has_just_failed():
    hosts = Hosts(for_driver("postgresql://a,b,c"))
    assert await tried(hosts, a=TimeoutError(), b=STANDBY) == "abc"
    assert await tried(hosts) == "c"
    hosts.on_silence()
    assert await tried(hosts, a=ConnectionRefusedError(), b=STANDBY) == "abc"


async def test_a_host_that_outlasts_the_caller_is_not_first_again():
    hosts = Hosts(for_driver("postgresql://a,b"))
    await tried(hosts)
    with pytest.raises(asyncio.CancelledError):
        await tried(hosts, a=asyncio.CancelledError())
    assert await tried(hosts) == "b"


async def test_a_wrong_password_is_reported_rather_than_a_silent_host():
    hosts = Hosts(for_driver("postgresql://a,b,c"))
    with pytest.raises(asyncpg.InvalidPasswordError):
        await tried(hosts, a=STANDBY, b=asyncpg.InvalidPasswordError("no"), c=TimeoutError())
    with pytest.raises(OSError, match="only a standby answers"):
        await tried(hosts, a=STANDBY, b=ConnectionRefusedError(), c=TimeoutError())


def connected(hosts, **servers):
    """Return the host that a connection goes to, and how long that took.

    A server is its system, its timeline, and the seconds until it answers. The others refuse.
    """
    connections = {}

    async def log_in(url):
        if url.address not in servers:
            raise ConnectionRefusedError
        system, number, seconds = servers[url.address]
        await SimClock(0).sleep(seconds)
        connections[url.address] = Mock(address=url.address)
        return Login(connections[url.address], number and Timeline(system, number))

    async def connect():
        chosen = await hosts.connect(log_in)
        seconds = asyncio.get_running_loop().time()
        await SimClock(0).sleep(60)
        still_open = [name for name, con in connections.items() if not con.terminate.called]
        assert still_open == [chosen.address]
        return chosen.address, seconds

    with asyncio.Runner(loop_factory=lambda: VirtualLoop(1)) as runner:
        return runner.run(connect())


@pytest.mark.parametrize(
    ("a", "b", "expected"),
    [
        ((7, 1, 0), (7, 2, 0.4), ("b", 0.4)),
        ((7, 2, 0.4), (7, 1, 0), ("a", 0.4)),
        ((7, 1, 0), (7, 2, 4), ("a", FURTHER_HOSTS_S)),
        ((7, 1, 0.1), (7, 1, 0), ("a", 0.1)),
        ((7, 1, 0.1), (8, 2, 0), ("a", 0.1)),
        ((7, None, 0.1), (7, 2, 0), ("a", 0.1)),
    ],
    ids=["newer", "newer first", "too slow", "same", "other system", "query refused"],
)
def test_a_new_process_takes_the_highest_timeline_of_a_system(a, b, expected):
    assert connected(Hosts(for_driver("postgresql://a,b")), a=a, b=b) == expected


def test_a_process_never_returns_to_a_lower_timeline():
    hosts = Hosts(for_driver("postgresql://a,b"))
    old, new = (7, 1, 0), (7, 2, 0)
    assert connected(hosts, a=old)[0] == "a"
    assert connected(hosts, b=new)[0] == "b"
    hosts.on_silence()
    assert connected(hosts, a=old, b=new)[0] == "b"
    with pytest.raises(OldPrimary, match="a is an old primary"):
        connected(hosts, a=old)
    assert connected(hosts, a=(8, 1, 0))[0] == "a"
