"""Jobs on each machine: one copy for every machine, which follows its job."""

import msgspec
import pytest

from everbell.domain.database.stored import decode
from everbell.domain.errors import ConflictError, NotFoundError
from everbell.domain.holds import Hold
from everbell.domain.jobs.actions import HttpAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.machines.machines import label_wanted, labels_of, matches
from everbell.ports.store import JobFilter, Page
from everbell.shapes.job_draft import Draft
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import batches, jobs
from everbell.usecases.ledger.explain_run import why
from everbell.usecases.ledger.verify import VerifyRequest, verify
from everbell.usecases.machines.machines import update_copies
from everbell.usecases.runs import runs
from support.contracts.making import node

DAY_US = 86_400_000_000


@pytest.fixture(autouse=True)
async def machines(services):
    """Two machines; one has the label of databases."""
    for host, more in (("web1", ()), ("db1", ("role=db",))):
        await join(services, host, *more)


async def join(services, host, *labels):
    now_us = services.clock.now_us()
    joined = node(host, lease=now_us + 6_000_000, host=host, labels=labels_of(host, labels))
    await services.store.heartbeat(msgspec.structs.replace(joined, heartbeat_us=now_us))


async def made(services, **fields):
    definition = Definition(
        **{"name": "a", "schedule": "@every 1m", "run_on": "each", **fields},
        action=HttpAction(url="http://example.com"),
    )
    [job] = await jobs.create(services, LOCAL, [Draft(definition=definition)])
    return job


async def listed(services):
    found, _ = await services.store.list_jobs(JobFilter(), Page())
    return {job.name: job for job in found}


async def test_each_machine_gets_a_copy_with_separate_slots(services):
    job = await made(services)
    assert job.next_slot_us is None
    assert await update_copies(services) == []
    found = await listed(services)
    assert {name: it.definition.run_on for name, it in found.items()} == {
        "a": "each",
        "a@db1": "host=db1",
        "a@web1": "host=web1",
    }
    assert found["a@web1"].next_slot_us is not None
    await join(services, "web2")
    await update_copies(services)
    assert "a@web2" in await listed(services)


async def test_only_machines_with_the_label_get_one(services):
    await made(services, run_on="each role=db")
    await update_copies(services)
    assert set(await listed(services)) == {"a", "a@db1"}


async def test_copies_follow_their_job(services):
    job = await made(services)
    await update_copies(services)

    def edit(job):
        changed = msgspec.structs.replace(job.definition, schedule="@every 5m", name="b")
        return Draft(definition=changed, enabled=job.enabled)

    await jobs.change(services, LOCAL, job.id, edit)
    await update_copies(services)
    found = await listed(services)
    assert set(found) == {"b", "b@db1", "b@web1"}
    assert found["b@db1"].definition.schedule == "@every 5m"
    versions = {name: it.version for name, it in found.items()}
    await update_copies(services)
    assert {name: it.version for name, it in (await listed(services)).items()} == versions
    # Disabled and deleted at once, not at the next look.
    await jobs.set_enabled(services, LOCAL, job.id, enabled=False)
    assert not any(it.enabled for it in (await listed(services)).values())
    await jobs.set_enabled(services, LOCAL, job.id, enabled=True)
    await update_copies(services)
    assert all(it.enabled for it in (await listed(services)).values())
    await jobs.delete(services, LOCAL, job.id)
    assert await listed(services) == {}


async def test_a_hold_of_the_job_holds_its_copies(services):
    job = await made(services)
    await update_copies(services)
    later_us = services.clock.now_us() + DAY_US
    hold = Hold(id=0, scope="job", target_id=job.id, reason="", who="me", created_us=later_us)
    assert len(await services.store.due(later_us, 9)) == 2
    await services.store.add_hold(hold)
    assert await services.store.due(later_us, 9) == []


async def test_copies_are_not_changed_alone_and_the_job_is_not_started_alone(services):
    job = await made(services)
    await update_copies(services)
    copy = (await listed(services))["a@web1"]
    with pytest.raises(ConflictError, match="copy of job"):
        await jobs.delete(services, LOCAL, copy.id)
    with pytest.raises(ConflictError, match="on each machine"):
        await runs.trigger(services, job)
    assert (await runs.trigger(services, copy)).state == "queued"


async def test_a_machine_that_is_off_keeps_its_copy_until_it_is_removed(services):
    job = await made(services)
    await update_copies(services)
    await services.store.leave("web1", services.clock.now_us())
    services.clock.us += 3 * DAY_US
    await services.store.prune_nodes(services.clock.now_us() - DAY_US)
    await update_copies(services)
    assert (await listed(services))["a@web1"].enabled
    await services.store.remove_node("web1", services.clock.now_us())
    await update_copies(services)
    assert not (await listed(services))["a@web1"].enabled
    await jobs.delete(services, LOCAL, job.id)
    with pytest.raises(NotFoundError):
        await jobs.find(services, LOCAL, "a@web1")


@pytest.mark.parametrize(
    ("run_on", "each", "runs_here"),
    [
        ("", None, True),
        ("host=web1", None, True),
        ("role=db", None, False),
        ("each", "", True),
        ("each role=web", "role=web", True),
        ("each role=db", "role=db", False),
    ],
)
def test_labels_select_machines(run_on, each, runs_here):
    assert label_wanted(run_on) == each
    assert matches(run_on, labels_of("web1", ["role=web"])) == runs_here


async def test_a_copy_that_another_node_removed_first_causes_no_error(services, monkeypatch):
    job = await made(services)
    await update_copies(services)
    await services.store.delete_job(job.id)

    async def gone(*_args):
        raise NotFoundError("gone")

    monkeypatch.setattr(jobs, "delete", gone)
    assert await update_copies(services) == []


async def test_why_says_that_no_machine_has_the_label(services):
    job = await made(services, run_on="each role=mail")
    await services.clock.sleep(1)
    now, policies = (await why(services, job)).facts
    assert now == "now: no running node has the label `role=mail`"
    assert policies.startswith("schedule `@every 1m`")


async def test_verify_explains_the_slots_of_a_job_without_a_machine(services):
    await made(services, run_on="role=mail")
    await services.clock.sleep(600)
    await join(services, "web1")
    verified = await verify(services, LOCAL, VerifyRequest())
    assert verified.unexplained == 0
    [found] = verified.findings
    assert found.finding.why == "no running node has the label `role=mail`"


async def test_a_node_that_cannot_read_a_job_leaves_its_copies_alone(services, monkeypatch):
    await made(services)
    await update_copies(services)
    before = await listed(services)
    for unreadable in ("a", "a@db1"):
        with monkeypatch.context() as patch:
            patch.setattr(
                "everbell.stores.rows.decode",
                lambda text, name, it=unreadable: decode("{}" if name == it else text, name),
            )
            assert await update_copies(services) == []
        assert await listed(services) == before


async def test_verifying_a_job_checks_its_copies(services):
    job = await made(services)
    await made(services, name="other")
    await update_copies(services)
    services.clock.us += 150_000_000
    found = await verify(services, LOCAL, VerifyRequest(job_id=job.id))
    assert found.jobs == 3
    assert found.cursor is None
    assert {it.job.name for it in found.findings} == {"a@db1", "a@web1"}


async def test_copies_follow_the_new_labels_while_an_old_node_finishes(services):
    await made(services, run_on="each role=db")
    now_us = services.clock.now_us()
    old = node("old", lease=now_us + 6_000_000, host="web1", labels=labels_of("web1", ["role=db"]))
    times = {"started_us": now_us - DAY_US, "heartbeat_us": now_us + 1}
    await services.store.heartbeat(
        msgspec.structs.replace(old, roles=(*old.roles, "finishing"), **times)
    )
    await update_copies(services)
    assert set(await listed(services)) == {"a", "a@db1"}


async def test_copies_are_released_together_with_their_job(services):
    job = await made(services)
    await update_copies(services)
    await holds.add(services, LOCAL, "job", job.id)
    selected = [*await jobs.copies(services, job), job]
    results = await batches.release(services, LOCAL, selected, "skip")
    assert [result.error for result in results] == [None] * 3


async def test_a_machine_keeps_its_copy_while_one_of_its_nodes_has_the_label(services):
    await made(services, run_on="each role=db")
    await update_copies(services)
    run = await runs.trigger(services, (await listed(services))["a@db1"])
    now_us = services.clock.now_us()
    second = node("second", lease=now_us + 6_000_000, host="db1", labels=labels_of("db1", ()))
    await services.store.heartbeat(msgspec.structs.replace(second, heartbeat_us=now_us + 1))
    await update_copies(services)
    assert (await listed(services))["a@db1"].enabled
    assert (await services.store.get_run(run.key)).state == "queued"


async def test_a_copy_whose_name_is_taken_is_reported(services):
    await made(services, name="a@db1", run_on="")
    await made(services)
    assert [name for _, name, _ in await update_copies(services)] == ["a@db1"]
