"""The machines that keep copies of a replicated database."""

from everbell.domain.record import Record


class Replication(Record, frozen=True):
    """The voting ``members`` by name, as one of them sees them. ``leader`` "" = there is none."""

    leader: str
    members: tuple[str, ...]
    unreachable: tuple[str, ...]
    starting: tuple[str, ...] = ()
    """Reachable members whose node isn't up, so they may still be copying the data."""

    @property
    def may_fail(self) -> int:
        """How many more members may fail before no majority is left."""
        majority = len(self.members) // 2 + 1
        ready = len(self.members) - len(self.unreachable) - len(self.starting)
        return max(0, ready - majority)
