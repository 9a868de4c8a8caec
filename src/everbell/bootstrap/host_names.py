"""Looks up a host name while a job is saved. Its requests have their own resolver."""

import asyncio
import ipaddress
import socket

from everbell.domain.address_policy import Address

_WAIT_S = 2


async def look_up(name: str) -> list[Address]:
    """Return the addresses of a name; none if it is unknown, or the DNS is slow."""
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(_WAIT_S):
            answers = await loop.getaddrinfo(name, None, type=socket.SOCK_STREAM)
    except OSError:  # including TimeoutError
        return []
    return [ipaddress.ip_address(address[0]) for *_, address in answers]
