"""Decides whether a restore continues an installation, or gives a copy of it. Pure.

The original of a backup may still be running. A node on a second database would run every job
again, and call the heartbeat URL in the original's name. So no node starts on a *copy*.
"""

from enum import Enum, auto

from everbell.domain.messages import Do, Message
from everbell.domain.record import Record

COPY_PROBLEM = "this database is a restored copy, so no node starts on it"
COPY_HINT = Message(t"if the original has stopped for good, run `{Do('restore --activate')}`")


class DatabaseIdentity(Record, frozen=True, kw_only=True):
    """Which installation a database belongs to."""

    database_id: str
    project_uuids: frozenset[str]
    is_copy: bool

    def is_same_installation(self, other: DatabaseIdentity) -> bool:
        """Return whether one of two databases descends from the other, or both from a third."""
        if self.database_id and other.database_id:
            return self.database_id == other.database_id
        # A database of an early release has no id, but the uuids of its projects are random too.
        return not self.project_uuids.isdisjoint(other.project_uuids)


class Relation(Enum):
    """What the database that a restore replaces is to the backup."""

    OWN = auto()
    """The backup's installation."""
    DAMAGED = auto()
    """It can't be read, which is the usual reason for a recovery."""
    EARLIER_COPY = auto()
    """A copy of the backup's installation, as in a second trial in the same directory."""
    OTHER = auto()
    """Another installation, such as the empty one that `everbell init` creates."""
    MISSING = auto()

    @property
    def gives_copy(self) -> bool:
        """Whether the backup's original may still be running somewhere else."""
        return self not in {Relation.OWN, Relation.DAMAGED}

    @property
    def shares_history(self) -> bool:
        """Whether the replaced database may know what was revoked since the backup."""
        return self in {Relation.OWN, Relation.EARLIER_COPY}


def relation_of(
    backup: DatabaseIdentity, replaced: DatabaseIdentity | None, *, is_damaged: bool
) -> Relation:
    """Return what a restore replaces. ``replaced`` None = it has no identity that can be read."""
    if replaced is None:
        return Relation.DAMAGED if is_damaged else Relation.MISSING
    if not replaced.is_same_installation(backup):
        return Relation.OTHER
    if replaced.is_copy:
        return Relation.OTHER if is_damaged else Relation.EARLIER_COPY
    return Relation.DAMAGED if is_damaged else Relation.OWN
