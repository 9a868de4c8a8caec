"""The requests and responses for an application's own keys of future runs."""

from typing import Annotated

from msgspec import Meta

from everbell.domain.runs.own_keys import KEY_CHARS_MAX
from everbell.shapes.forms import In, Out

KEY_SCHEMA = {"minLength": 1, "maxLength": KEY_CHARS_MAX, "pattern": r"^[^\x00-\x1f\x7f-\x9f]+$"}
OwnKey = Annotated[str, Meta(extra_json_schema=KEY_SCHEMA)]
"""The use cases check a key, so that all interfaces give the same message."""


class CancelKeyIn(In, frozen=True, kw_only=True):
    """The ``key`` with which the run was requested."""

    key: OwnKey


class CancelPrefixIn(In, frozen=True, kw_only=True):
    """``prefix`` is plain text. One request covers 500 keys; pass its ``next`` as ``after``."""

    prefix: OwnKey
    after: OwnKey | None = None


class CancelledKeysOut(Out, frozen=True, kw_only=True):
    """How many runs were cancelled, and failures dismissed. ``next`` is null if no key is left."""

    cancelled: int
    dismissed: int
    next: str | None
