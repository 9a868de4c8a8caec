"""Makes a database file smaller: jobs in their short stored form, and no free pages.

The *short form* of a definition leaves out the fields that have their default values. The job's
current version needs no second copy of it, and gets the empty marker ``CURRENT`` instead.
"""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import apsw

from everbell.domain.database.stored import CURRENT, decode, encode
from everbell.domain.errors import ConflictError
from everbell.domain.messages import Do
from everbell.stores.sqlite.connection import connect
from everbell.stores.sqlite.errors import translated

BATCH = 5000
SAMPLE = 200
_JOBS = """
    SELECT id, d.definition, v.definition FROM jobs
    JOIN definitions d ON d.job_id = id
    JOIN job_versions v ON v.job_id = id AND v.version = jobs.version
    WHERE id > ? ORDER BY id LIMIT ?
"""
_SET_DEFINITION = "UPDATE definitions SET definition = :definition WHERE job_id = :job"
_SET_CURRENT_VERSION = """
    UPDATE job_versions SET definition = :definition
    WHERE job_id = :job AND version = (SELECT version FROM jobs WHERE id = :job)
"""


def _jobs_after(db: apsw.Connection, job_id: int, limit: int) -> list[Any]:
    """Return the id, stored definition and stored current version of the next jobs."""
    return db.execute(_JOBS, (job_id, limit)).fetchall()


def _short(text: str) -> str | None:
    """Return the short form of a stored definition; None if it is unreadable, and must stay."""
    definition, unreadable = decode(text, "")
    return None if unreadable else encode(definition)


def spare_bytes(db: apsw.Connection) -> int:
    """Estimate how much smaller ``compact`` would make a database, from its oldest jobs."""
    sample = _jobs_after(db, 0, SAMPLE)
    spare = [len(text) + len(version) - len(_short(text) or text) for _, text, version in sample]
    jobs = db.execute("SELECT count(*) FROM jobs").get
    free = db.pragma("freelist_count") * db.pragma("page_size")
    return int(free + jobs * sum(spare) // max(len(spare), 1))


def compact(path: Path, report: Callable[[int], None]) -> None:
    """Rewrite a database of this version; ``report`` gets the number of jobs that are done.

    Each step is a transaction, so an interruption loses nothing. Raises ConflictError if another
    process has the file open, and StoreError.
    """
    with translated(str(path)), closing(connect(str(path), apsw.SQLITE_OPEN_READWRITE)) as db:
        try:
            # No node can start until the end; an older one couldn't read the short form.
            db.pragma("locking_mode", "EXCLUSIVE")
            db.execute("BEGIN EXCLUSIVE; COMMIT")
        except apsw.BusyError:
            message = f"{path} is in use: a node runs, or another program has it open"
            raise ConflictError(message, hint=t"stop every node with `{Do('stop')}`") from None
        done = 0
        last_id = 0
        while job_rows := _jobs_after(db, last_id, BATCH):
            with db:
                for job_id, text, _ in job_rows:
                    _shorten(db, job_id, text)
                    last_id = job_id
            done += len(job_rows)
            report(done)
        db.execute("VACUUM")


def _shorten(db: apsw.Connection, job_id: int, text: str) -> None:
    short = _short(text)
    if short:
        db.execute(_SET_DEFINITION, {"job": job_id, "definition": short})
        db.execute(_SET_CURRENT_VERSION, {"job": job_id, "definition": CURRENT})
