"""A wrapper of the store keeps the members that need no query as they are."""

from inspect import iscoroutinefunction
from unittest.mock import Mock

import pytest

from everbell.core.batching import batching
from everbell.core.batching.throttle import ThrottledStore
from everbell.ports.store import Store
from everbell.telemetry.instruments import MeteredStore
from everbell.usecases.ledger.run_state import _ReadOnce

WRAPPERS = {
    "throttled": ThrottledStore,
    "batching": batching,
    "metered": lambda store: MeteredStore(store, Mock(), Mock()),
    "read once": _ReadOnce,
}
PUBLIC = {name: getattr(Store, name) for name in dir(Store) if not name.startswith("_")}
PROPERTIES = [name for name, member in PUBLIC.items() if isinstance(member, property)]
PLAIN_METHODS = [
    name for name, member in PUBLIC.items() if callable(member) and not iscoroutinefunction(member)
]


def test_the_store_has_both_kinds_of_such_members():
    assert "sees_deaths" in PROPERTIES
    assert "audited" in PLAIN_METHODS


@pytest.mark.parametrize("name", PROPERTIES)
@pytest.mark.parametrize("wrapper", WRAPPERS)
def test_a_property_keeps_its_value(wrapper, name):
    wrapped = WRAPPERS[wrapper](Mock(**{name: 42}))

    assert getattr(wrapped, name) == 42


@pytest.mark.parametrize("name", PLAIN_METHODS)
@pytest.mark.parametrize("wrapper", WRAPPERS)
def test_a_plain_method_stays_plain(wrapper, name):
    wrapped = WRAPPERS[wrapper](Mock())

    assert not iscoroutinefunction(getattr(wrapped, name))
