"""An installation with a bit of everything, and its migration to PostgreSQL, for tests."""

from collections.abc import Callable
from pathlib import Path

from msgspec.structs import replace

from everbell.domain.audit import AuditEntry
from everbell.domain.job import Job
from everbell.domain.jobs.earlier_action import EarlierAction
from everbell.domain.projects.project import Limit
from everbell.domain.rights.credentials import Creator
from everbell.domain.rights.levels import Rights
from everbell.domain.runs.keys import later_key
from everbell.domain.runs.summaries import summarize
from everbell.domain.secrets.stored_secret import Secret
from everbell.ports.store import JobFilter, OutputChunk, Page, RunFilter, Store, Verdict
from everbell.stores.postgres.migration_target import PostgresMigrationTarget
from everbell.stores.sqlite import SqliteStore
from everbell.stores.sqlite.migration_source import SqliteMigrationSource
from everbell.system import SystemClock
from everbell.usecases.database.migration import Moved, move
from support.contracts import making
from support.contracts.making import NOW, SEC

DAY = 86_400 * SEC
PAGE = Page(limit=1000)


def nothing(_name: str, _rows: int, _total: int) -> None:
    """Ignore progress."""


async def fill(path: Path) -> None:
    """Create a bit of everything, as nodes and users would."""
    store = await SqliteStore.open(path)
    await store.insert_meta("secret_check", "abc")
    jobs = await making.add_jobs(
        store,
        making.new_job("plain"),
        making.new_job("held", cursor=NOW - 5 * DAY),
        making.new_job("limited ü", limits=("db",), overlap="allow"),
        making.new_job("off"),
    )
    plain, held, limited, off = jobs
    other = await store.add_project(making.project("other"))
    await store.add_jobs([making.new_job("plain", other.id)], NOW)
    by_person = Creator(kind="person", name="ann", issuer="proxy", subject="7")
    key = await store.add_credential(making.credential(creator=by_person))
    by_key = Creator(kind="key", name=key.name, key_id=key.id)
    old = making.credential("old", project_id=other.id, creator=by_key)
    archived = await store.add_credential(old)
    changed = replace(archived, archived=True, expires_us=NOW, old_hash="x")
    await store.change_credential(changed, archived)
    await store.set_limit(Limit(project_id=1, name="db", most=2))
    key = Secret(project_id=1, name="key", hosts=("a", "b:1"), key_id="k", sealed=b"\x00\xff")
    await store.set_secret(key, 1)
    entry = AuditEntry(at_us=NOW, who="me", what="change", kind="job", address="127.0.0.1")
    earlier = EarlierAction(off.id, off.version, "k", b"\x00\xff")
    await store.audited(entry).change_job(replace(off, enabled=False), 1, NOW, replaced=earlier)
    await store.remember("scope", "key", b"\x00answer", NOW)
    await store.heartbeat(making.node("n1"))
    await store.heartbeat(making.node("n2", lease=NOW + 3600 * SEC, cpu_percent=1e-7))
    await store.leave("n1", NOW + 5)
    await store.drain("n2", "works on the disk", NOW)
    await ledger(store, plain, held, limited)
    await store.add_hold(making.hold("job", held.id))
    start_us = 2 * making.NOW  # no node of a test reaches it
    plan = replace(making.hold(), created_us=start_us, until_us=start_us + 1, pause_retries=True)
    await store.add_planned_hold(plan)
    await store.close()


async def ledger(store: SqliteStore, plain: Job, held: Job, limited: Job) -> None:
    """Store runs in every state, on several days."""
    run = await making.claimed(store, plain)
    await store.append_output(
        [OutputChunk(key=run.key, attempt=1, offset=0, stream="out", at_us=NOW, data=b"a\x00\xff")]
    )
    await store.finish([making.end(run, output_bytes=3, truncated=True)], NOW)
    expired = replace(await store.get_run(run.key), key=replace(run.key, slot_us=NOW - 90 * DAY))
    await store.change_summaries([summarize(expired, expired.key.slot_us)], [])
    for state in ("failed", "timed_out", "cancelled"):
        run = await making.claimed(store, plain)
        await store.finish([making.end(run, state=state, code=None, error="bad \0 Ä")], NOW)
    run = await making.claimed(store, plain)
    await store.finish([making.end(run, state="failed", next_due_us=NOW + SEC)], NOW)
    unclaimed_slots = (
        making.unclaimed(NOW - 5 * DAY, "missed"),
        making.unclaimed(NOW - 4 * DAY, "skipped"),
        replace(making.unclaimed(NOW - 3 * DAY, "missed"), until_us=NOW - 2 * DAY, count=24),
        making.unclaimed(NOW - DAY, "queued", "overlap"),
    )
    await store.decide(
        "n2", [making.decision(held, next_us=NOW + DAY, unclaimed_slots=unclaimed_slots)], NOW
    )
    first = making.decision(limited, claims=(making.claim(NOW), making.claim(NOW + SEC)))
    [answer] = await store.decide("n2", [first], NOW)
    await store.mark_running([(answer.runs[0], NOW + 1)])
    await store.recover([Verdict(run=answer.runs[1], state="lost", reason="node gone")], NOW)
    await store.enqueue(making.new_run(plain, "m1"), NOW)
    future = later_key(NOW + 100_000 * DAY, plain.id, Rights.EXEC, "ab")  # ahead on any date
    requested = making.new_run(plain, due=future.slot_us)
    await store.enqueue(replace(requested, key=future, input='{"data":7}'), NOW)
    await store.enqueue(making.new_run(limited, "then1", trigger="chain", due=NOW + DAY), NOW)
    await store.request_cancel(answer.runs[0].key, NOW)


async def moved(
    path: Path,
    url: str,
    new_id: str = "one",
    tell: Callable[[str, int, int], None] = nothing,
    kind: type[PostgresMigrationTarget] = PostgresMigrationTarget,
) -> Moved:
    """Migrate a database like the command does."""
    receiver = await kind.open(url)
    try:
        giver = SqliteMigrationSource(path)
        try:
            return await move(giver, receiver, SystemClock(), new_id, tell)
        finally:
            await giver.close()
    finally:
        await receiver.close()


async def usable(path: Path) -> None:
    """Fail unless a store can open the file and has jobs."""
    store = await SqliteStore.open(path)
    jobs, _ = await store.list_jobs(JobFilter(), PAGE)
    await store.close()
    assert jobs


async def store_contents(store: Store) -> dict[str, object]:
    """Return the contents of a store, one entry per method."""
    jobs, count = await store.list_jobs(JobFilter(), PAGE)
    runs = await store.list_runs(RunFilter(), 1000)
    keys = [run.key for run in runs]
    assert jobs
    assert len(runs) > 8
    return {
        "projects": await store.list_projects(None, PAGE),
        "credentials": await store.list_credentials(PAGE),
        "found": await store.find_credential("key-c"),
        "jobs": (jobs, count),
        "by name": await store.list_jobs(JobFilter(search="ü"), PAGE),
        "earlier": [await store.earlier_actions(job.id) for job in jobs],
        "versions": [await store.job_versions(job.id) for job in jobs],
        "holds": await store.list_holds(),
        "planned_holds": await store.list_planned_holds(),
        "limits": await store.list_limits(None),
        "runs": runs,
        "last": await store.last_runs([job.id for job in jobs]),
        "summaries": await store.read_summaries([job.id for job in jobs]),
        "attempts": [await store.attempts(key) for key in keys],
        "output": [await store.read_output(key, 1, 0, 10**6) for key in keys],
        "audit": await store.list_audit(None, 100),
        # On SQLite, a lease ends with the process that held it. A move compares the column itself.
        "nodes": [replace(node, lease_until_us=0) for node in await store.list_nodes()],
        "meta": await store.read_meta("secret_check"),
        "remembered": await store.remember("scope", "key", b"new", NOW),
        "due": await store.due(NOW + DAY, 100),
        "next due": await store.next_due_us(),
        "orphans": await store.orphans(NOW + 10 * DAY, 100),
        "to cancel": await store.cancel_flags("n2"),
    }
