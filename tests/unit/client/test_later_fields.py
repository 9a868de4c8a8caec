"""The client sends a later field of an action only if it is given: older servers refuse it."""

import msgspec

from everbell.client import HttpAction, Tls

URL = "https://example.com/"


def test_fields_that_are_not_given_are_not_sent():
    assert not msgspec.to_builtins(HttpAction(url=URL)).keys() & {"template", "tls"}


def test_given_fields_are_sent_and_read():
    action = HttpAction(url=URL, template=False, tls=Tls(ca="${secret.CA}"))

    assert msgspec.json.decode(msgspec.json.encode(action), type=HttpAction) == action
