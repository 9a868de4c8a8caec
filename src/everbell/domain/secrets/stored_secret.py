"""A secret of a project, as it is stored."""

from everbell.domain.record import Record


class Secret(Record, frozen=True):
    """A named value of a project. Jobs refer to it as ``${secret.NAME}``; users can't read it back.

    ``sealed`` is the encrypted value, empty in lists. ``key_id`` names the key that it is encrypted
    with. ``hosts``: only callbacks to these hosts get the value; empty = no limit.
    """

    project_id: int
    name: str
    hosts: tuple[str, ...] = ()
    key_id: str = ""
    sealed: bytes = b""
    created_us: int = 0
    updated_us: int = 0
