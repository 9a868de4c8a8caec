"""rqlite runs the batches that delete the history of a job."""

from everbell.domain.run import RunKey
from everbell.ports.store import RunFilter
from everbell.stores.sqlite.queries.job_cleanups import BATCH_ROWS
from support.contracts.making import NOW, SEC, add_job
from support.databases.long_history import history_script


async def test_a_long_history_is_gone_when_the_call_returns(rqlite_cluster):
    rqlite_cluster.empty()
    store = await rqlite_cluster.open_store()
    try:
        job = await add_job(store)
        rqlite_cluster.execute(history_script(job.id, 3 * BATCH_ROWS))
        oldest = RunKey(NOW + SEC, job.id)

        await store.delete_job(job.id)

        assert await store.list_runs(RunFilter(), 1) == []
        assert await store.attempts(oldest) == []
        assert await store.read_output(oldest, 1, 0, 100) == []
    finally:
        await store.close()
