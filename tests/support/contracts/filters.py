"""Filters, orders and counts for lists and charts."""

from typing import get_args

import pytest
from msgspec.structs import replace

from everbell.domain.audit import AuditEntry, AuditFilter
from everbell.domain.job import HttpAction, Misfire, NotifyAction, PythonAction
from everbell.domain.jobs.order import JobOrder, sort_key
from everbell.domain.ledger.sums import RunSums
from everbell.domain.run import RunKey
from everbell.ports.store import JobFilter, Page, RunFilter
from support.contracts.making import (
    NOW,
    SEC,
    add_job,
    claimed,
    credential,
    decision,
    end,
    hold,
    new_run,
    project,
    unclaimed,
)


async def names(store, **where):
    found, total = await store.list_jobs(JobFilter(**where), Page())
    assert total == len(found)
    return "".join(job.name for job in found)


class FiltersContract:
    """``list_jobs``, ``list_runs``, ``count_runs``, ``list_audit`` and ``list_credentials``."""

    async def test_jobs_are_filtered_by_their_definition(self, store):
        await add_job(store, "a", owner="shop", limits=("db",), data={"kind": "http"})
        await add_job(store, "b", action=HttpAction(url="http://b.test"), data={"owner": "shop"})
        await add_job(store, "c", action=NotifyAction(to=("ops@b.test",)), run_on="host=web1")
        assert await names(store, kind="http") == "b"
        assert await names(store, owner="shop") == "a"
        assert await names(store, limit="db") == "a"
        assert await names(store, run_on="host=web1") == "c"
        assert await names(store, without_alerts=True, without_copies=True) == "ab"

    async def test_each_list_continues_after_any_of_its_items(self, store):
        for name, cursor in (("b", NOW), ("B", None), ("é'", NOW), ("a", None), ("Z", NOW - SEC)):
            job = await add_job(store, name, cursor=cursor)
            state = {"failures": job.id % 3, "parked": "failed" if name == "Z" else ""}
            await store.change_job(replace(job, **state), 1, NOW)
        for order in get_args(JobOrder):
            where = JobFilter(project_ids=(1,), order=order)
            jobs, _ = await store.list_jobs(where, Page())
            for passed, job in enumerate(jobs, 1):
                rest = await store.list_jobs(where, Page(2, after=sort_key(job, order)))
                assert rest == (jobs[passed:][:2], 5 - passed)
        second = await store.add_project(project("second"))
        assert await store.list_projects(None, Page(after=(1,))) == ([second], 1)
        keys = [await store.add_credential(credential(name)) for name in "ab"]
        assert await store.list_credentials(Page(after=(1,))) == (keys[1:], 1)

    async def test_a_one_time_job_is_finished_when_nothing_is_left_to_do(self, store):
        once = {"schedule": "CRON_TZ=UTC @at 2026-01-01T00:00"}
        a, b, c, d = [await add_job(store, name, **once) for name in "abcd"]
        await add_job(store, "e", cursor=None, schedule="@daily", repeat=False)
        await add_job(store, "f", cursor=None, repeat=False, data=once)
        await add_job(store, "g", cursor=None, override="@daily", **once)
        await add_job(store, "h", cursor=None, run_on="each", **once)
        await add_job(store, "i", **once)
        runs = [await claimed(store, job) for job in (a, b, c)]
        await store.decide("n1", [decision(d, unclaimed_slots=(unclaimed(NOW, "missed"),))], NOW)
        for job in await store.get_jobs([a.id, b.id, c.id, d.id]):
            await store.change_job(replace(job, next_slot_us=None), 1, NOW)
        await store.finish(
            [end(runs[0]), end(runs[1], state="failed", listing="yes", failures="count")], NOW
        )
        assert await names(store, finished=True) == "ae"
        assert await names(store, finished=True, finished_before_us=NOW + 2) == "e"
        await store.dismiss_failed([runs[1].key], NOW)
        await store.enqueue(new_run(a), NOW)
        assert await names(store, finished=True, order="name", project_ids=(1,)) == "be"

    async def test_unfinished_runs_are_summed_up(self, store):
        a, b = await add_job(store, "a"), await add_job(store, "b")
        await store.mark_running([(await claimed(store, a), NOW)], NOW)
        for job, at_us in ((b, NOW), (b, NOW + 1), (b, NOW + 2), (a, NOW + 3)):
            run = replace(new_run(job, due=at_us), key=RunKey(at_us, job.id, "at-0a"))
            await store.enqueue(run, NOW)
        future = RunFilter(future=True, now_us=NOW)
        assert list((await store.future_starts(future, 2)).items()) == [(2, NOW + 1), (1, NOW + 3)]
        assert await store.future_starts(replace(future, job_ids=(1,)), 1) == {1: NOW + 3}
        for state in ("running", "queued"):
            where = RunFilter(states=(state,), future=False, now_us=NOW)
            assert await store.count_unfinished_runs(where) == 1

    async def test_schedules_of_a_job_and_jobs_for_each_machine_are_found(self, store):
        await add_job(store, "a", action=PythonAction("m:f", kwargs={"of": "a"}), run_on="each=x")
        await add_job(store, "b", action=PythonAction("m:f", of="a"), run_on="each role=db")
        await add_job(store, "c", run_on="each")
        assert await names(store, of="a") == "b"
        assert await names(store, of="") == "ac"
        assert await names(store, on_each=True) == "bc"

    async def test_jobs_that_may_owe_each_slot_are_found(self, store):
        each = Misfire(policy="all")
        template = HttpAction(url="http://127.0.0.1/${run.slot}", template=True)
        once = "@at 2030-01-01T00:00:00Z"
        await add_job(store, "a", schedule="@daily")
        await add_job(store, "b", schedule="@daily", action=template)
        await add_job(store, "c", schedule=once, misfire=each)
        await add_job(store, "d", schedule="@daily", repeat=False, misfire=each)
        await add_job(store, "e", schedule=once, override="@daily", misfire=each)
        like_once = {"schedule": once, "repeat": False}
        await add_job(store, "f", schedule="@daily", misfire=each, data=like_once)

        assert await names(store, may_owe_each_slot=True) == "bef"
        assert await names(store, may_owe_each_slot=True, up_to=5) == "be"

    async def test_jobs_with_exclusions_are_found(self, store):
        await add_job(store, "a", description='"exclude":["')
        await add_job(store, "b", exclude=("--12-25",))
        assert await names(store, with_exclusions=True) == "b"

    async def test_jobs_are_filtered_and_sorted_by_their_state(self, store):
        b = await add_job(store, "B")
        c = await add_job(store, "c", cursor=NOW - SEC)
        a = await add_job(store, "a", cursor=None)
        await store.mark_running([(await claimed(store, b), NOW)], NOW)
        await store.finish([end(await claimed(store, c), state="failed", failures="count")], NOW)
        await store.add_hold(hold("job", a.id))
        assert await names(store, running=True) == "B"
        assert await names(store, last_state="failed") == "c"
        assert await names(store, held=True) == "a"
        assert await names(store, order="name") == "aBc"
        assert await names(store, order="next") == "cBa"
        assert await names(store, order="attention") == "caB"
        for page, expected in (
            (Page(limit=1, offset=1), ["B"]),
            (Page(limit=3, max_bytes=1), ["a"]),
            (Page(limit=3, offset=3), []),
            (Page(limit=0), []),
        ):
            found, total = await store.list_jobs(JobFilter(order="name"), page)
            assert [job.name for job in found] == expected
            assert total == 3
        for most, total in ((1, 1), (2, 2), (9, 3)):
            page = Page(limit=2, offset=1, most_counted=most)
            assert await store.list_jobs(JobFilter(), page) == (
                await store.get_jobs([c.id, a.id]),
                total,
            )
        await store.add_hold(hold())
        assert await names(store, held=True) == "Bca"

    @pytest.mark.parametrize("most_sorted", [0, 100])
    async def test_pages_by_attention_are_parts_of_one_list(self, store, monkeypatch, most_sorted):
        monkeypatch.setattr("everbell.stores.postgres.queries.job_lists.SORTED", most_sorted)
        states = {"e": {"failures": 1}, "D": {"failures": 2}, "f": {"parked": "failed"}}
        for name in "cDaeBf":
            job = await add_job(store, name)
            await store.change_job(replace(job, **states.get(name, {})), job.version, NOW)
        for order, expected in (("attention", "fDeaBc"), ("name", "aBcDef")):
            for offset in range(7):
                page = Page(limit=2, offset=offset)
                found, total = await store.list_jobs(JobFilter(order=order), page)
                assert "".join(it.name for it in found) == expected[offset:][:2]
                assert total == 6

    async def test_what_runs_used_is_stored_and_added_up(self, store):
        job = await add_job(store)
        for state, failures, cpu_ms, memory in (
            ("succeeded", "reset", 5, 2**33),
            ("failed", "count", 7, 9),
            ("succeeded", "reset", None, None),
        ):
            run = await claimed(store, job)
            finish = end(run, state=state, started_us=NOW, finished_us=NOW + SEC)
            used = replace(finish, failures=failures, cpu_ms=cpu_ms, memory_bytes=memory)
            await store.finish([used], NOW)
            stored = await store.get_run(run.key)
            assert stored.cpu_ms == cpu_ms
            assert stored.memory_bytes == memory
        await claimed(store, job)
        sums = await store.sum_runs(RunFilter(from_us=NOW))
        assert sums == {job.id: RunSums(3, 1, 3, 3 * SEC, 12, 2**33)}
        assert await store.sum_runs(RunFilter(project_ids=())) == {}

    async def test_running_at_finds_every_attempt_that_touches_the_minute(self, store):
        job = await add_job(store)
        long, retried, short, endless = [await claimed(store, job) for _ in range(4)]
        await store.mark_running([(endless, NOW + 400 * SEC)], NOW)
        again = {"state": "failed", "next_due_us": NOW + 9000 * SEC}
        for run, first_s, last_s, more in (
            (long, 0, 600, {}),
            (retried, 60, 200, again),
            (short, 121, 122, {}),
        ):
            times = {"started_us": NOW + first_s * SEC, "finished_us": NOW + last_s * SEC}
            await store.finish([end(run, **times, **more)], NOW)
        expected = {-60: [], 120: [short, retried, long], 300: [long], 900: [endless]}
        for at_s, runs in expected.items():
            listed = await store.list_runs(RunFilter(running_at_us=NOW + at_s * SEC), 9)
            assert [run.key for run in listed] == [run.key for run in runs], at_s

    async def test_planned_slots_are_counted_by_step_and_kind(self, store):
        job = await add_job(store)
        for late_us in (1, 2, 2 * SEC):
            run = await claimed(store, job)
            await store.finish([end(run, started_us=run.key.slot_us + late_us)], NOW)
        gap = replace(unclaimed(NOW + 180 * SEC, "missed"), until_us=NOW + 900 * SEC, count=13)
        job = await store.get_job(job.id)
        await store.decide(
            "n1", [decision(job, unclaimed_slots=(gap,), next_us=NOW + 960 * SEC)], NOW
        )
        await store.enqueue(new_run(job), NOW)
        found = await store.count_runs(RunFilter(from_us=NOW), 120 * SEC)
        first = NOW // (120 * SEC)
        assert sorted((it.step - first, it.mark, it.slots, it.last_us - NOW) for it in found) == [
            (0, "ran", 2, 60 * SEC),
            (1, "late", 1, 120 * SEC),
            (1, "missed", 13, 900 * SEC),
        ]
        assert await store.count_runs(RunFilter(job_id=job.id + 1), SEC) == []
        [late] = await store.list_runs(RunFilter(late=True), 9)
        assert late.key.slot_us == NOW + 120 * SEC

    async def test_runs_are_filtered_by_parent_and_without_messages(self, store):
        job = await add_job(store)
        alert = await add_job(store, "alert", action=NotifyAction(to=("ops@b.test",)))
        follower = await store.enqueue(replace(new_run(job), parent="7-1"), NOW)
        await store.enqueue(new_run(alert), NOW)
        assert await store.list_runs(RunFilter(parent="7-1"), 9) == [follower]
        assert await store.list_runs(RunFilter(without_alerts=True), 9) == [follower]
        assert await store.list_runs(RunFilter(job_ids=(job.id, 99)), 9) == [follower]
        where = RunFilter(without_alerts=True, states=("queued",))
        assert await store.list_runs(where, 9) == [follower]

    async def test_the_audit_log_is_filtered(self, store):
        for who in ("ops", "ci"):
            entry = AuditEntry(at_us=NOW, who=who, what="project.create", kind="project")
            await store.audited(entry).add_project(project(who))

        async def found(**where):
            return [it.who for it in await store.list_audit(None, 9, None, AuditFilter(**where))]

        assert await found(who="ops") == ["ops"]
        assert await found(kind="project", target="2") == ["ci"]
        assert await found(kind="job") == []

    async def test_sessions_are_listed_and_purged_apart_from_keys(self, store):
        key = await store.add_credential(credential("key", expires_us=NOW))
        await store.add_credential(credential("old", kind="link", expires_us=NOW))
        session = credential("new", kind="session", origin="{}", expires_us=NOW + SEC)
        session = await store.add_credential(session)
        assert await store.purge_credentials(NOW + 1) == 1
        assert await store.list_credentials(Page()) == ([key], 1)
        assert await store.list_credentials(Page(), "session") == ([session], 1)
        assert session.kind == "session"
        assert session.origin == "{}"

    async def test_a_one_time_schedule_may_have_a_tab(self, store):
        await add_job(store, "a", cursor=None, schedule="@at\t2020-01-01T00:00:00Z")
        assert await names(store, finished=True) == "a"

    async def test_an_owner_that_looks_like_an_escape_is_found(self, store):
        await add_job(store, "a", owner="corp\\u00001", data="\\\0")
        assert await names(store, owner="corp\\u00001") == "a"
