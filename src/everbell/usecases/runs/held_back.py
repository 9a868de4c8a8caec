"""Explains why the log of a running or lost attempt stops, to someone who reads it."""

from everbell.domain.attempts.held_back import held_back_note, live_bytes
from everbell.domain.run import Run
from everbell.domain.runs.states import FINAL
from everbell.usecases.context import Services


async def note_on_output(
    services: Services, run: Run, attempt: int, stored_bytes: int | None = None
) -> str:
    """Return the note for the end of an attempt's log; "" = nothing is held back.

    A caller that has read to the end gives ``stored_bytes``, which saves a query.
    """
    is_current = attempt == run.attempt
    if is_current and run.state in FINAL and run.state != "lost":
        return ""  # most logs that are read, so don't query their size
    if stored_bytes is None:
        last_chunks = await services.store.read_output(run.key, attempt, -1, 1)  # -1: from the end
        stored_bytes = max((chunk.offset + len(chunk.data) for chunk in last_chunks), default=0)

    # The limit that the attempt ran with isn't stored, so we assume that it was this node's.
    limit = services.settings.execution.output_bytes
    if is_current:
        return held_back_note(run.state, stored_bytes, limit)
    if stored_bytes >= live_bytes(limit):  # only then is an earlier attempt's state worth a query
        for earlier in await services.store.attempts(run.key):
            if earlier.attempt == attempt:
                return held_back_note(earlier.state, stored_bytes, limit)
    return ""
