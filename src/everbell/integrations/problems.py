"""What is wrong with a declaration that doesn't stop its program."""

from everbell.domain.record import Record


class Problem(Record, frozen=True):
    """A declaration that can't be used, or only in part; ``source`` is where it is."""

    source: str
    message: str
    hint: str = ""

    @property
    def text(self) -> str:
        """All of it in one line."""
        text = f"{self.source}: {self.message}"
        return f"{text}; {self.hint}" if self.hint else text
