"""The default lease of a node behind a pooler.

Its heartbeats wait in the pooler's queue like any other statement. If an application takes all
sessions for longer than the lease, other nodes declare this node dead, and repeat its runs.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from everbell.config.schema import Settings
from everbell.ports.store import MayBePooled, Store

POOLER_LEASE_S = 30.0


def pooler_lease_s(settings: Settings, origins: Mapping[str, str]) -> float:
    """Return the lease behind a pooler. One that the user has set stays."""
    return POOLER_LEASE_S if origins["node.lease"] == "default" else settings.node.lease


def with_lease_for(store: Store, settings: Settings, origins: Mapping[str, str]) -> Settings:
    """Return the settings for a node that uses this store."""
    if not (isinstance(store, MayBePooled) and store.is_pooled):
        return settings
    node = replace(settings.node, lease=pooler_lease_s(settings, origins))
    return replace(settings, node=node)
