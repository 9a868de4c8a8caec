"""The keys of `callbacks.rates` are destinations."""

import pytest

from everbell.config.fields import Collector
from everbell.config.rates import normalize_rates


def read(text):
    into = Collector()
    into.put("callbacks.rates", text, "env", text=True)
    normalize_rates(into)
    return into


def test_keys_are_normalized():
    rates = read("https://API.example.com/=2,http://[::1]:81=0.5").values["callbacks.rates"]

    assert rates == {"https://api.example.com:443": 2, "http://[::1]:81": 0.5}


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("example.com=2", "does not begin with http"),
        ("https://example.com/send=2", "has a path"),
        ("https://*.example.com=2", "has a wildcard"),
        ("https://me:hidden@example.com=2", "has a user name"),
        ("https://example.com=2,https://example.com:443=3", "twice"),
        ("https://example.com=0", "numbers above 0"),
    ],
)
def test_a_mistake_is_explained(text, error):
    [problem] = read(text).problems

    assert error in problem.message
    assert "hidden" not in problem.message
