"""Notifications between nodes with LISTEN and NOTIFY, on the session of ``presence``."""

from collections.abc import Callable

from everbell.domain.errors import EverbellError
from everbell.stores.postgres.presence import CHANNEL, Presence
from everbell.stores.postgres.session import NeedsFullPath, Session


class PostgresWakeUps:
    """Implements ``everbell.ports.wakeups.WakeUps``. Notifications contain their sender's id, so
    that it ignores them.
    """

    def __init__(self, session: Session, presence: Presence) -> None:
        self._session = session
        self._presence = presence
        self._closed = False

    async def notify(self) -> None:
        """See WakeUps."""
        if self._closed:
            return
        try:
            await self._session.fetch_one(t"SELECT pg_notify({CHANNEL}, {self._presence.node_id})")
        except EverbellError, NeedsFullPath:
            return  # other nodes poll, a little later

    def listen(self, on_notify: Callable[[], None]) -> None:
        """See WakeUps."""
        if not self._closed:
            self._presence.listen(on_notify)

    async def close(self) -> None:
        """See WakeUps."""
        self._closed = True
        self._presence.listen(None)
