"""The jobs that a program adds after its node has started, as ``meta`` remembers them.

At each start, such a job seems to have left the code. It is *awaited* for a while instead of being
retired, so that it catches up when the program adds it again.
"""

from __future__ import annotations

import asyncio

import msgspec

from everbell.domain import meta_keys
from everbell.domain.job import US, Job, PythonAction
from everbell.ports.store import Store

AWAITED_US = 300 * US
"""How long after the first start without it a job is retired."""
PRESENT = 0

LateJobs = dict[str, int]
"""For each job's name: the time (us) of the first start without it, or ``PRESENT``."""


async def read(store: Store, project_id: int, program: str) -> LateJobs:
    """Return the late jobs of a program."""
    return _decode(await store.read_current_meta(meta_keys.late_jobs(project_id, program)))


async def write(store: Store, project_id: int, program: str, jobs: LateJobs) -> None:
    """Replace the late jobs of a program."""
    text = msgspec.json.encode(jobs).decode()
    await store.overwrite_meta(meta_keys.late_jobs(project_id, program), text)


def declared_name(job: Job) -> str:
    """Return the name that the code has for a job, also for its copy or schedule from run time."""
    action = job.definition.action
    if isinstance(action, PythonAction) and action.of:
        return action.of
    return job.name.rpartition("@")[0] if job.copy_of else job.name


class AwaitedJobs:
    """The awaited jobs at one time. It reads the entries of each program once."""

    def __init__(self, store: Store, now_us: int) -> None:
        self._store = store
        self._now_us = now_us
        self._by_key: dict[meta_keys.MetaKey, LateJobs] = {}
        self._reading = asyncio.Lock()

    async def has(self, job: Job) -> bool:
        """Return whether a job's runs wait because its program hasn't added it yet."""
        action = job.definition.action
        if not isinstance(action, PythonAction) or not action.app:
            return False
        key = meta_keys.late_jobs(job.project_id, action.app)
        async with self._reading:
            if key not in self._by_key:
                self._by_key[key] = _decode(await self._store.read_meta(key))
        missing_us = self._by_key[key].get(declared_name(job), PRESENT)
        # Twice as long, so that a node has certainly had the time to retire it.
        return missing_us != PRESENT and self._now_us < missing_us + 2 * AWAITED_US


def _decode(text: str) -> LateJobs:
    try:
        return msgspec.json.decode(text, type=LateJobs)
    except msgspec.DecodeError:  # there are none
        return {}
