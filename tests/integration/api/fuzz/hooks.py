"""What a description can't say and the fuzzer must know."""

import itertools

import schemathesis
from hypothesis import strategies

_count = itertools.count(1)
schemathesis.openapi.format(
    "everbell-time", strategies.datetimes().map(lambda at: f"{at.isoformat()}Z")
)


@schemathesis.hook
def before_call(context, case, kwargs):
    """Give every request a new key: a repeated key with another body is correctly refused."""
    headers = case.headers or {}
    key = headers.get("idempotency-key")
    if isinstance(key, str) and 0 < len(key) <= 200 and key.isascii() and key.isprintable():
        headers["idempotency-key"] = f"{key}-{next(_count)}"
