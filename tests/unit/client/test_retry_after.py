"""The client reads the seconds of a `Retry-After` header."""

import pytest

from everbell.client.wire import retry_after


@pytest.mark.parametrize(
    ("text", "seconds"), [("7", 7), ("2.5", 2.5), ("1.2.3", None), (".", None), ("nan", None)]
)
def test_seconds_may_have_a_fraction(text, seconds):
    assert retry_after({"retry-after": text}) == seconds
