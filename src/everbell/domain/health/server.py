"""Problems of the server itself, which stop jobs although nothing is wrong with them. Pure."""

from __future__ import annotations

from typing import Literal

from everbell.domain.job import Record

ServerCode = Literal["cannot_write", "low_disk", "offline"]
_TROUBLES: dict[ServerCode, str] = {
    "cannot_write": "can't write to the database",
    "low_disk": "is running out of disk space",
    "offline": "is offline",
}


class ServerProblem(Record, frozen=True):
    """A problem of the node or agent named ``node``; "" = the name is unknown or hidden.

    ``detail`` may name files and hosts. ``lasted_s``: for how long writes have failed.
    """

    code: ServerCode
    node: str
    detail: str = ""
    lasted_s: float = 0.0

    @property
    def title(self) -> str:
        """The problem as a headline."""
        unnamed = "A machine" if self.code == "offline" else "The server"
        return f"{self.node or unnamed} {_TROUBLES[self.code]}"

    @property
    def advice(self) -> str:
        """What to do if no node seems to be up meanwhile. It names no machine or file."""
        return (
            f"the server {_TROUBLES[self.code]}. Fix that first, and a node that is still running"
            " continues; `everbell status` has the details"
        )
