"""Makes alerts report a new problem with moved crontabs or timers, while an older one persists.

``everbell import machine --move`` switches crontab lines and timers off, and adds a *watcher*: a
job that runs ``everbell doctor --moved``, and fails if one of them is back or gone.

An alert reports only the first of a job's failures in a row. So if one line comes back on Monday
and another on Tuesday, the second would go unreported. But after a job is resolved, its next
failure is a first one again. The watcher therefore resolves itself before it fails for a new
reason.
"""

import os
from collections.abc import Sequence

import msgspec

from everbell.cli.base import state
from everbell.cli.connection import connect
from everbell.cli.importing.moving import move
from everbell.cli.messages import plain, say
from everbell.client.errors import ClientError
from everbell.config.secrets import write_private
from everbell.domain.errors import EverbellError
from everbell.domain.messages import Text
from everbell.importing import record
from everbell.importing.record import Original


def report_again_if_new(moved: Sequence[Original], problems: set[Text]) -> None:
    """Resolve the watcher if its last run failed, and one of the ``problems`` is new since then.

    Also saves the problems for the next run. Does nothing unless the watcher is running this
    command, so a person's `doctor` changes nothing.
    """
    # This variable is set for the commands of jobs.
    job_uuid = os.environ.get("EVERBELL_JOB_UUID")
    watched = [original for original in moved if job_uuid and original.watcher == job_uuid]
    # The last entry is from the latest move, and says where the watcher runs. If an agent runs it,
    # the command has no API key with which it could resolve a job.
    if not watched or watched[-1].by_agent:
        return

    last_problems = _last_problems()
    if problems == last_problems:
        return

    try:
        is_failing = bool(last_problems)
        # Check that we would connect to the server that has the watcher. After a move with
        # --server, the settings that this command finds may name another database, or none.
        if is_failing and problems - last_problems and watched[-1].is_on(move.server()):
            connect(state()).call("jobs_resolve", watched[-1].watcher)
        write_private(record.problems_file(), msgspec.json.encode(sorted(problems)), replace=True)
    except (EverbellError, ClientError, OSError) as error:
        # The problems aren't saved, so the next run tries again.
        say(plain(f"warning: alerts may not report the latest change yet: {error}"))


def _last_problems() -> set[str]:
    try:
        return msgspec.json.decode(record.problems_file().read_bytes(), type=set[str])
    except OSError, msgspec.DecodeError:
        return set()
