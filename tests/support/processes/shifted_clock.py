"""Gives real processes another wall clock than that of the test."""

import subprocess
from pathlib import Path

from support.requirements import require

_SOURCE = Path(__file__).parents[3] / "scripts" / "shifted_clock.c"


class ShiftedClock:
    """The clock of each process that starts with ``variables``. It is right at first.

    Those processes must be able to read ``directory``.
    """

    def __init__(self, directory: Path) -> None:
        require("cc")
        library = directory / "shifted_clock.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-O2", "-o", library, _SOURCE], check=True)
        self._shift = directory / "shift"
        self._shift.write_bytes(bytes(8))
        self.variables = {"LD_PRELOAD": str(library), "CLOCK_SHIFT_FILE": str(self._shift)}

    def set_ahead(self, seconds: int) -> None:
        """Set how far the clock is ahead, also in running processes; 0 makes it right."""
        with self._shift.open("r+b") as file:
            file.write(seconds.to_bytes(8, "little", signed=True))
