"""The scopes that a caller can have, and the rights that a job can require."""

from enum import IntEnum
from typing import Literal


class Rights(IntEnum):
    """What it takes to control a job, see ``domain.rights``. Each includes those before it."""

    ORDINARY = 0
    """The scope ``write``, or ``run`` for parameters."""
    EXEC = 1
    """The scope ``exec`` too."""
    ANY_USER = 2
    """The scope ``exec`` for all projects, which may choose users and use containers."""


Scope = Literal["read", "run", "write", "exec", "admin"]
SCOPES: tuple[Scope, ...] = ("read", "run", "write", "exec", "admin")
