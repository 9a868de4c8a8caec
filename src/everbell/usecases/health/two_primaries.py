"""The server problem of a database in which several servers accept writes."""

from everbell.domain.cluster.primaries import describe
from everbell.domain.health.server import ServerProblem
from everbell.ports.primaries import Primaries


def primary_problems(primaries: Primaries | None, noticed_by: str = "") -> list[ServerProblem]:
    """Return the problem that the last probe has found, if any. Makes no query."""
    if primaries is None or len(primaries.writable) <= 1:
        return []
    return [ServerProblem("two_primaries", noticed_by, describe(primaries.writable))]
