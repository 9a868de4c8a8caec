"""Lets alerts report a further change of the originals, while their check is already failing.

An alert reports only the first of a job's failures in a row. After the job is resolved, its next
failure is a first one again. So the check resolves its own job before it fails for a new reason.
"""

from __future__ import annotations

import os
from collections.abc import Sequence

import msgspec

from everbell.cli.base import state
from everbell.cli.connection import connect
from everbell.cli.importing.moving import move, record
from everbell.cli.importing.moving.record import Original
from everbell.cli.messages import plain, say
from everbell.client.errors import ClientError
from everbell.config.secrets import write_private
from everbell.domain.errors import EverbellError


def report_again_if_new(moved: Sequence[Original], problems: set[str]) -> None:
    """Resolve the check's job if its last run failed without one of these problems.

    Does nothing unless that job runs this command: a person's `doctor` changes nothing.
    """
    job_uuid = os.environ.get("EVERBELL_JOB_UUID")
    watched = [original for original in moved if job_uuid and original.watcher == job_uuid]
    # An agent has no key with which it could resolve a job.
    if not watched or watched[-1].by_agent:
        return
    last_problems = _last_problems()
    if problems == last_problems:
        return
    try:
        is_failing = bool(last_problems)
        # After a move with --server, the job's directory may have another database, or none.
        if is_failing and problems - last_problems and watched[-1].is_on(move.server()):
            connect(state()).call("jobs_resolve", watched[-1].watcher)
        write_private(record.problems_file(), msgspec.json.encode(sorted(problems)), replace=True)
    except (EverbellError, ClientError, OSError) as error:
        # The problems aren't saved, so the next run tries again.
        say(plain(f"warning: alerts may not report the latest change yet: {error}"))


def _last_problems() -> set[str]:
    try:
        return msgspec.json.decode(record.problems_file().read_bytes(), type=set[str])
    except (OSError, msgspec.DecodeError):
        return set()
