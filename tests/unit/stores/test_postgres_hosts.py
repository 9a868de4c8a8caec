"""The hosts of a URL are tried one by one, beginning with the most promising."""

import asyncio

import asyncpg
import pytest

from everbell.stores.postgres.hosts import Hosts
from everbell.stores.postgres.url import for_driver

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

    await hosts.connect(log_in)
    return "".join(names)


async def test_the_last_good_host_is_first_unless_it_has_just_failed():
    hosts = Hosts(for_driver("postgresql://a,b,c"))
    assert await tried(hosts, a=TimeoutError(), b=STANDBY) == "abc"
    assert await tried(hosts) == "c"
    hosts.on_silence()
    assert await tried(hosts, a=ConnectionRefusedError(), b=STANDBY) == "bac"


async def test_a_host_that_outlasts_the_caller_is_not_first_again():
    hosts = Hosts(for_driver("postgresql://a,b"))
    with pytest.raises(asyncio.CancelledError):
        await tried(hosts, a=asyncio.CancelledError())
    assert await tried(hosts) == "b"


async def test_a_wrong_password_is_reported_rather_than_a_silent_host():
    hosts = Hosts(for_driver("postgresql://a,b,c"))
    with pytest.raises(asyncpg.InvalidPasswordError):
        await tried(hosts, a=STANDBY, b=asyncpg.InvalidPasswordError("no"), c=TimeoutError())
    with pytest.raises(OSError, match="only a standby answers"):
        await tried(hosts, a=STANDBY, b=ConnectionRefusedError(), c=TimeoutError())
