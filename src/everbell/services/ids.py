"""Creates ids from a clock and a random source that are passed in, so a seed repeats them."""

from everbell.usecases.ids import api_key, api_secret, short_id, uuid7

__all__ = ["api_key", "api_secret", "short_id", "uuid7"]
