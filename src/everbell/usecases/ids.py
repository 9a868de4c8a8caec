"""Creates ids from a clock and a random source that are passed in, so a seed repeats them."""

import base64
from uuid import UUID

from everbell.domain.secrets.secrets import hash_secret
from everbell.ports.clock import Clock, Entropy


def uuid7(clock: Clock, entropy: Entropy) -> str:
    """Return a version 7 UUID (RFC 9562): 48 bits of milliseconds, then 74 random bits."""
    milliseconds = clock.now_us() // 1000
    random = int.from_bytes(entropy.token_bytes(10), "big")
    value = (milliseconds & ((1 << 48) - 1)) << 80
    value |= 0x7 << 76  # the version
    value |= (random >> 68 & 0xFFF) << 64
    value |= 0b10 << 62  # the variant
    value |= random & ((1 << 62) - 1)
    return str(UUID(int=value))


def short_id(entropy: Entropy) -> str:
    """Return 8 hex digits, to distinguish runs that are started in the same microsecond."""
    return entropy.token_bytes(4).hex()


def long_id(entropy: Entropy) -> str:
    """Return 20 hex digits, for runs at a chosen time, which 100,000 runs of a job may share."""
    return entropy.token_bytes(10).hex()


def api_key(entropy: Entropy) -> str:
    """Return the public half of a credential."""
    return "eb_" + entropy.token_bytes(12).hex()


def first_api_key(secret_key: bytes, database_id: str) -> str:
    """Return the public half of a database's first credential, in the form of ``api_key``."""
    return "eb_" + hash_secret(secret_key, f"first API key of {database_id}")[:24]


def api_secret(entropy: Entropy) -> str:
    """Return the secret half of a credential: 256 random bits, URL-safe.

    It never starts with a hyphen, because programs would read it as an option.
    """
    secret = base64.urlsafe_b64encode(entropy.token_bytes(32)).decode().rstrip("=")
    return "0" + secret[1:] if secret[0] == "-" else secret
