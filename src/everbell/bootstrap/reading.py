"""Builds services for callers that have a store, but neither a node nor its secrets."""

from collections.abc import Callable

from everbell.config.schema import Settings
from everbell.ports.clock import Clock
from everbell.ports.store import Store
from everbell.system import SystemEntropy
from everbell.usecases.context import Services
from everbell.usecases.offload import InPlace, Offload


def reading_services(
    store: Store, clock: Clock, settings: Settings, background: Callable[[], Offload] = InPlace
) -> Services:
    """Return services that only use the ledger. They have no key for credentials or secrets."""
    return Services(
        store=store,
        clock=clock,
        entropy=SystemEntropy(),
        settings=settings,
        secret_key=b"",
        background=background,
    )
