"""Reads and writes what the store remembers about a job that may need attention.

Whether a job is healthy is usually decided from its runs with the latest slots. That isn't always
enough: old runs are deleted, and a run for last week's slot isn't among the latest even if it has
just failed. So such a job gets a ``HealthRecord``, which stays until the job is healthy again.
Every search for problems checks the jobs that have a record.

A record holds snapshots of the runs that show the problem (``runs``), and the keys of runs that
were about to end (``noted``). The engine notes runs, and the periodic check in ``usecases.alerts``
updates and deletes records. A write only succeeds if the record is still as it was read.

All functions raise StoreError.
"""

from collections.abc import Callable, Sequence

import msgspec
from msgspec.structs import replace

from everbell.domain.health.facts import HealthRecord, OverlongWait
from everbell.domain.remembered import ATTENTION, FOREVER_US
from everbell.domain.run import RunKey
from everbell.ports.bulk import BulkStore, Recall
from everbell.ports.store import DefinitionStore, Store

NOTED = 20
"""How many runs a record can name between two checks."""


async def read_record(store: DefinitionStore, job_id: int) -> tuple[HealthRecord, bytes | None]:
    """Return a job's record, and its stored form for ``store_record``; None = it has none."""
    entries = await store.recall([ATTENTION], key=str(job_id))
    if not entries:
        return HealthRecord(), None
    _, _, stored = entries[0]
    return _decode(stored), stored


async def read_records(store: BulkStore, job_ids: Sequence[int]) -> dict[int, HealthRecord]:
    """Return the record of each job, which is empty if it has none."""
    answers = await store.recall_many([Recall(ATTENTION, str(job_id), 0) for job_id in job_ids])
    return {
        job_id: _decode(entries[0].value) if entries else HealthRecord()
        for job_id, entries in zip(job_ids, answers, strict=True)
    }


def _decode(stored: bytes) -> HealthRecord:
    try:
        return msgspec.msgpack.decode(stored, type=HealthRecord)
    except msgspec.DecodeError:  # release 1.1 left it empty
        return HealthRecord()


async def store_record(
    store: Store, job_id: int, old: bytes | None, record: HealthRecord | None
) -> bool:
    """Store or delete a job's record; return False if another process has changed it first."""
    new = None if record is None else msgspec.msgpack.encode(record)
    if new == old:
        return True
    if old is None:
        return await store.remember(ATTENTION, str(job_id), new or b"", FOREVER_US) is None
    return await store.revise(ATTENTION, str(job_id), FOREVER_US, old=old, new=new)


async def keep_in_view(
    store: Store,
    job_id: int,
    change: Callable[[HealthRecord], HealthRecord] = lambda record: record,
) -> None:
    """Give a job a record, so that searches check it until it is healthy, and apply a change."""
    while True:
        record, stored = await read_record(store, job_id)
        if await store_record(store, job_id, stored, change(record)):
            return


async def note_end(store: Store, *keys: RunKey) -> None:
    """Note runs of one job that are about to end, so that newer runs can't hide them."""

    def add(record: HealthRecord) -> HealthRecord:
        without_repeats = tuple(dict.fromkeys((*record.noted, *keys)))
        return replace(record, noted=without_repeats[-NOTED:])

    await keep_in_view(store, keys[0].job_id, add)


async def note_overlong_wait(store: Store, key: RunKey, now_us: int) -> None:
    """Note that a run keeps waiting for the jobs that it needs, although its ``wait`` is over."""

    def add(record: HealthRecord) -> HealthRecord:
        if any(wait.key == key for wait in record.overlong_waits):
            return record
        waits = (*record.overlong_waits, OverlongWait(key=key, since_us=now_us))
        return replace(record, overlong_waits=waits[:NOTED])

    await keep_in_view(store, key.job_id, add)


async def note_resolved(store: Store, job_id: int, now_us: int) -> None:
    """Note a ``job resolve``: the job's failures and missed runs so far no longer count.

    Clearing ``gone_us`` also ends the problem of a job that was disabled for a missing container.
    """
    await keep_in_view(store, job_id, lambda record: replace(record, resolved_us=now_us, gone_us=0))
