"""Reads the jobs of moved originals, and carries out ``everbell import machine --accept``."""

import contextlib
from collections.abc import Sequence

from msgspec.structs import replace

from everbell.cli.base import state
from everbell.cli.connection import connect
from everbell.cli.importing.moving import move
from everbell.cli.messages import plain, say
from everbell.client.errors import ClientError
from everbell.domain.errors import EverbellError, UsageError
from everbell.domain.messages import Do, Message
from everbell.importing import record
from everbell.importing.drift import Stored, changes_of, misread_lines
from everbell.importing.record import Change, MovedJob, Original


def read_jobs(wanted: Sequence[tuple[Original, str]]) -> Stored:
    """Return the stored jobs for these pairs of an original and a job's uuid.

    Jobs that were moved to another server than the one this command uses are left out. If the
    server can't be read, the result is empty.
    """
    # The machine of an agent has no database, and the originals must be checked there too.
    with contextlib.suppress(EverbellError, ClientError):
        server = move.server()
        if uuids := {uuid for original, uuid in wanted if original.is_on(server)}:
            api = connect(state(), reads=True)
            return {uuid: move.stored_job(api, uuid) for uuid in uuids}
    return {}


def accept(names: Sequence[str]) -> None:
    """Record the current changes of these jobs' originals as accepted, so `doctor` omits them.

    A name is that of a job, or of a crontab or timer. The latter accepts only what is ``gone``.
    Raises UsageError for a name without such a change.
    """
    recorded = record.load()
    done = (original for original in recorded if original.is_done)
    drifts = [drift for old in done for drift in (*changes_of(old), *misread_lines(old))]
    stored = read_jobs([(drift.original, drift.job.uuid) for drift in drifts])

    accepted: dict[MovedJob, set[Change]] = {}
    for name in names:
        named = [
            drift
            for drift in drifts
            if name == drift.name(stored) or (name, "gone") == (drift.original.name, drift.change)
        ]
        if not named:
            message = f"there is nothing to accept for {name!r:.200}"
            hint = Message(
                t"name a job, or a file that is gone; `{Do('doctor')}` lists what has changed"
            )
            raise UsageError(message, hint=hint)
        for drift in named:
            accepted.setdefault(drift.job, set(drift.job.accepted)).add(drift.change)

    def with_accepted(job: MovedJob) -> MovedJob:
        return replace(job, accepted=tuple(sorted(accepted.get(job, job.accepted))))

    record.save([replace(old, jobs=tuple(map(with_accepted, old.jobs))) for old in recorded])
    say(f"accepted {plain(', '.join(names))}; no job was changed")
