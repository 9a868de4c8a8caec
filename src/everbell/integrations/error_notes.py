"""Makes a traceback show which job an error is about, and the error's hint."""

from collections.abc import Iterator
from contextlib import contextmanager

from everbell.domain.errors import ScheduleError, UserError


@contextmanager
def showing_hints(job: str) -> Iterator[None]:
    """Add the job's name and the hint to an error about invalid input.

    They are notes, and ``str(error)`` stays as it is: programs show an error's text and its
    ``hint`` together, and would otherwise show the hint twice.
    """
    try:
        yield
    except UserError as error:
        error.add_note(f"job: {job!r:.200}")
        # The text of a ScheduleError already ends with its hint.
        if error.hint and not isinstance(error, ScheduleError):
            error.add_note(f"hint: {error.hint}")
        raise
