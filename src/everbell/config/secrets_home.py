"""Where the secrets of an installation are: in its directory, and perhaps beside its database.

A node inside another program makes that copy when it creates its key, because a new container keeps
only the volume with the database. The copy is read only if the directory has no secrets.
"""

from dataclasses import dataclass
from pathlib import Path

from everbell.config.service import SECRETS


@dataclass(frozen=True)
class SecretsHome:
    """A directory, which it stands for as a path, and the SQLite file of its installation."""

    directory: str
    database: Path | None

    @property
    def copy(self) -> Path | None:
        """The place of the copy. It has the database's name, because a volume may hold several."""
        if self.database is None:
            return None
        return self.database.with_name(f"{SECRETS}-{self.database.name}.key")

    def __fspath__(self) -> str:
        """Return the directory."""
        return self.directory

    __str__ = __fspath__
