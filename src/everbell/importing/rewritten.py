"""Checks that cron will still read each crontab after a move has commented out its lines.

``everbell import machine --move`` turns the imported lines into comments. But cronie stops reading
a user's crontab after 32,768 bytes of comments in a row. So moving hundreds of lines could silently
stop a line below them that was meant to stay in cron.
"""

import shlex
from collections.abc import Iterator

from everbell.compat.crontab import Finding, daemons, files, moved
from everbell.domain.amounts import some
from everbell.domain.errors import ConflictError
from everbell.importing import locations
from everbell.importing.batches import MovePlan

_STOPS_LINES = "stops_lines"


def problems(plan: MovePlan) -> Iterator[Finding]:
    """Yield a warning for each crontab that cron would no longer read to its end."""
    originals = {original.path: original for original in plan.originals}
    cron = plan.sources.cron
    for table in plan.sources.tables:
        original = originals.get(str(table.path))
        if original is None:  # no line of this crontab is moved
            continue

        # Build the file as the move would write it, and find the lines that cron reads only today.
        system = not files.is_spool(table.path.parent)
        after = moved.switched_off(table.data, locations.indexes_at_move(original, table.data))
        unread_before = set(daemons.unread_lines(cron, table.data, system=system))
        unread_after = daemons.unread_lines(cron, after, system=system)
        stopped = [str(number) for number in unread_after if number not in unread_before]

        cause = f"the moved lines become comments, and {daemons.COMMENTS_LIMIT}"
        if stopped:
            lines = "line" if len(stopped) == 1 else "lines"
            yield Finding(
                level="warning",
                code=_STOPS_LINES,
                message=f"a move would stop {lines} {some(stopped)} of {table.path}: {cause}",
                hint="put the lines that stay above the others, or add"
                f" --exclude {shlex.quote(str(table.path))}",
            )
        elif daemons.last_read_line(cron, after, system=system) is not None:
            # The comments exceed the limit, but stop no line that runs today. The move can go
            # ahead, although cronie's `crontab` command won't accept such a file.
            yield Finding(
                level="warning",
                code="too_many_comments",
                message=f"after a move, `crontab -e` will refuse {table.path}: {cause}",
                hint="to add a line later, put it into /etc/cron.d",
            )


def refuse_stopped_lines(plan: MovePlan) -> None:
    """Raise ConflictError if a move would stop lines that stay in a crontab."""
    for problem in problems(plan):
        if problem.code == _STOPS_LINES:
            raise ConflictError(t"{problem.message}; nothing was moved", hint=problem.hint)
