"""Filters, orders and counts for lists and charts.

A new job's *cursor*, its next slot, is NOW. ``claimed`` claims that slot and moves the cursor on by
a minute, and ``end(run)`` is a success at NOW + 2 microseconds. Some filters search a job's JSON,
so a *decoy* has the searched text in the wrong field. Lists of jobs come with their total count.
"""

from typing import get_args

import pytest
from msgspec.structs import replace

from everbell.domain.audit import AuditEntry, AuditFilter
from everbell.domain.jobs.actions import HttpAction, NotifyAction, PythonAction
from everbell.domain.jobs.order import JobOrder, sort_key
from everbell.domain.jobs.policies import Misfire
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
    new_job,
    new_run,
    project,
    unclaimed,
)

MINUTE = 60 * SEC
SEND_MAIL = NotifyAction(to=("ops@b.test",))


async def names(store, **where):
    """Return the names of the jobs that match, and check that their count agrees."""
    found, total = await store.list_jobs(JobFilter(**where), Page())
    assert total == len(found)
    return [job.name for job in found]


async def page_and_total(store, order, **page):
    """Return the names on one page of all jobs, and the count of the whole list."""
    found, total = await store.list_jobs(JobFilter(order=order), Page(**page))
    return [job.name for job in found], total


async def add_jobs_in_three_states(store):
    """Add jobs whose order is different by id, by name, by next slot and by attention."""
    running = await add_job(store, "B-running")
    failed = await add_job(store, "c-failed", cursor=NOW - SEC)
    held = await add_job(store, "a-held", cursor=None)
    await store.mark_running([(await claimed(store, running), NOW)])
    await store.finish([end(await claimed(store, failed), state="failed", failures="count")], NOW)
    await store.add_hold(hold("job", held.id))
    return running, failed, held


async def defer_run(store, job, at_us):
    """Queue a run that was requested for a time, which the trigger id "at-" marks."""
    run = replace(new_run(job, due=at_us), key=RunKey(at_us, job.id, "at-0a"))
    await store.enqueue(run, NOW)


class FiltersContract:
    """``list_jobs``, ``list_runs``, ``count_runs``, ``list_audit`` and ``list_credentials``."""

    async def test_jobs_are_filtered_by_their_definition(self, store):
        call = HttpAction(url="http://b.test")
        # The `data` of the first two jobs are decoys.
        await add_job(store, "command", owner="shop", limits=("db",), data={"kind": "http"})
        await add_job(store, "call", action=call, data={"owner": "shop"})
        await add_job(store, "alert", action=SEND_MAIL, run_on="host=web1")

        assert await names(store, kind="http") == ["call"]
        assert await names(store, owner="shop") == ["command"]
        assert await names(store, limit="db") == ["command"]
        assert await names(store, run_on="host=web1") == ["alert"]
        assert await names(store, without_alerts=True, without_copies=True) == ["command", "call"]

    async def test_a_list_of_jobs_continues_after_any_job_in_each_order(self, store):
        # Some of the five jobs tie in each order but that of ids.
        for name, cursor, state in (
            ("b", NOW, {"failures": 1}),
            ("B", None, {"failures": 2}),
            ("é'", NOW, {"failures": 0}),
            ("a", None, {"failures": 1}),
            ("Z", NOW - SEC, {"failures": 2, "parked": "failed"}),
        ):
            job = await add_job(store, name, cursor=cursor)
            await store.change_job(replace(job, **state), job.version, NOW)

        for order in get_args(JobOrder):
            where = JobFilter(project_ids=(1,), order=order)
            jobs, _ = await store.list_jobs(where, Page())
            for passed, job in enumerate(jobs, start=1):
                next_two = Page(limit=2, after=sort_key(job, order))
                page, remaining = await store.list_jobs(where, next_two)
                assert page == jobs[passed : passed + 2], f"by {order}, after {job.name}"
                assert remaining == 5 - passed, f"by {order}, after {job.name}"

    async def test_lists_of_projects_and_keys_continue_after_an_id(self, store):
        _, second_project = [await store.add_project(project(name)) for name in ("p", "second")]
        _, second_key = [await store.add_credential(credential(name)) for name in "ab"]
        after_the_first = Page(after=(1,))

        assert await store.list_projects(None, after_the_first) == ([second_project], 1)
        assert await store.list_credentials(after_the_first) == ([second_key], 1)

    async def test_a_one_time_job_is_finished_when_nothing_is_left_to_do(self, store):
        once = {"schedule": "CRON_TZ=UTC @at 2026-01-01T00:00"}
        jobs = [await add_job(store, name, **once) for name in ("ok", "failed", "active", "missed")]
        ok, failed, active, missed = jobs
        await add_job(store, "no-repeat", cursor=None, schedule="@daily", repeat=False)
        await add_job(store, "decoy", cursor=None, repeat=False, data=once)
        await add_job(store, "overridden", cursor=None, override="@daily", **once)
        await add_job(store, "on-each-machine", cursor=None, run_on="each", **once)
        await add_job(store, "slot-left", **once)

        # The only slot of the first four jobs ends as their names say.
        ok_run, failed_run, _ = [await claimed(store, job) for job in (ok, failed, active)]
        miss = decision(missed, unclaimed_slots=(unclaimed(NOW, "missed"),))
        await store.decide("n1", [miss], NOW)
        for job in jobs:
            await store.change_job(replace(job, next_slot_us=None), job.version, NOW)
        success = end(ok_run, finished_us=NOW + 2)
        failure = end(failed_run, state="failed", listing="yes", failures="count")
        await store.finish([success, failure], NOW)
        assert await names(store, finished=True) == ["ok", "no-repeat"]
        assert await names(store, finished=True, finished_before_us=NOW + 2) == ["no-repeat"]

        # Dismissing its failure finishes a job, and a manual run reopens one.
        await store.dismiss_failed([failed_run.key], NOW)
        await store.enqueue(new_run(ok), NOW)
        finished = await names(store, finished=True, order="name", project_ids=(1,))
        assert finished == ["failed", "no-repeat"]

    async def test_future_runs_give_each_jobs_next_start_and_are_not_counted_yet(self, store):
        later, sooner = await add_job(store, "later"), await add_job(store, "sooner")
        await store.mark_running([(await claimed(store, later), NOW)])
        await defer_run(store, sooner, NOW)  # its time has come, so it isn't a future run
        await defer_run(store, sooner, NOW + 1)
        await defer_run(store, sooner, NOW + 2)
        await defer_run(store, later, NOW + 3)

        future = RunFilter(future=True, now_us=NOW)
        starts = await store.future_starts(future, limit=2)
        of_one_job = await store.future_starts(replace(future, job_ids=(later.id,)), limit=1)
        assert list(starts.items()) == [(sooner.id, NOW + 1), (later.id, NOW + 3)]
        assert of_one_job == {later.id: NOW + 3}

        present = RunFilter(future=False, now_us=NOW)
        assert await store.count_unfinished_runs(replace(present, states=("running",))) == 1
        assert await store.count_unfinished_runs(replace(present, states=("queued",))) == 1

    async def test_schedules_of_a_job_and_jobs_for_each_machine_are_found(self, store):
        """A schedule that a program adds to a job is a job too. Its `of` names that parent."""
        decoy, child = PythonAction("m:f", kwargs={"of": "a"}), PythonAction("m:f", of="a")
        await add_job(store, "decoy", action=decoy, run_on="each=x")
        await add_job(store, "child-on-each", action=child, run_on="each role=db")
        await add_job(store, "on-each", run_on="each")

        assert await names(store, of="a") == ["child-on-each"]
        assert await names(store, of="") == ["decoy", "on-each"]
        assert await names(store, on_each=True) == ["child-on-each", "on-each"]

    async def test_jobs_that_may_owe_each_slot_are_found(self, store):
        """These are recurring jobs that catch up all missed slots, or whose action names one."""
        catch_up = Misfire(policy="all")
        template = HttpAction(url="http://127.0.0.1/${run.slot}", template=True)
        once = "@at 2030-01-01T00:00:00Z"
        await add_job(store, "plain", schedule="@daily")
        await add_job(store, "template", schedule="@daily", action=template)
        await add_job(store, "once", schedule=once, misfire=catch_up)
        await add_job(store, "no-repeat", schedule="@daily", repeat=False, misfire=catch_up)
        last = await add_job(store, "override", schedule=once, override="@daily", misfire=catch_up)
        like_once = {"schedule": once, "repeat": False}
        await add_job(store, "decoy", schedule="@daily", misfire=catch_up, data=like_once)

        assert await names(store, each_slot_may_count=True) == ["template", "override", "decoy"]
        assert await names(store, each_slot_may_count=True, up_to=last.id) == [
            "template",
            "override",
        ]

    async def test_jobs_with_exclusions_are_found(self, store):
        await add_job(store, "decoy", description='"exclude":["')
        await add_job(store, "holiday", exclude=("--12-25",))

        assert await names(store, with_exclusions=True) == ["holiday"]

    async def test_jobs_are_filtered_and_sorted_by_their_state(self, store):
        await add_jobs_in_three_states(store)

        assert await names(store, running=True) == ["B-running"]
        assert await names(store, last_state="failed") == ["c-failed"]
        assert await names(store, held=True) == ["a-held"]
        assert await names(store, order="name") == ["a-held", "B-running", "c-failed"]
        assert await names(store, order="next") == ["c-failed", "B-running", "a-held"]
        assert await names(store, order="attention") == ["c-failed", "a-held", "B-running"]

        # A global hold covers every job.
        await store.add_hold(hold("all"))
        assert await names(store, held=True) == ["B-running", "c-failed", "a-held"]

    async def test_a_page_bounds_the_listed_jobs_and_their_count_separately(self, store):
        _, second, third = await add_jobs_in_three_states(store)

        assert await page_and_total(store, "name", limit=1, offset=1) == (["B-running"], 3)
        assert await page_and_total(store, "name", limit=3, max_bytes=1) == (["a-held"], 3)
        assert await page_and_total(store, "name", limit=3, offset=3) == ([], 3)
        assert await page_and_total(store, "name", limit=0) == ([], 3)

        last_two = await store.get_jobs([second.id, third.id])
        for most_counted, total in ((1, 1), (2, 2), (9, 3)):
            page = Page(limit=2, offset=1, most_counted=most_counted)
            assert await store.list_jobs(JobFilter(), page) == (last_two, total)

    @pytest.mark.parametrize("most_sorted", [0, 100], ids=["by an index", "by sorting"])
    async def test_pages_by_attention_are_parts_of_one_list(self, store, monkeypatch, most_sorted):
        monkeypatch.setattr("everbell.stores.postgres.queries.job_lists.SORTED", most_sorted)
        states = {"f": {"parked": "failed"}, "D": {"failures": 2}, "e": {"failures": 1}}
        for name in ("c", "D", "a", "e", "B", "f"):
            job = await add_job(store, name)
            await store.change_job(replace(job, **states.get(name, {})), job.version, NOW)
        whole_lists = {
            "attention": ["f", "D", "e", "a", "B", "c"],  # parked, most failures, then by name
            "name": ["a", "B", "c", "D", "e", "f"],
        }

        for order, whole_list in whole_lists.items():
            for offset in range(7):
                page, total = await page_and_total(store, order, limit=2, offset=offset)
                assert page == whole_list[offset : offset + 2], f"by {order}, from {offset}"
                assert total == 6

    @pytest.mark.parametrize("most_sorted", [0, 100], ids=["by an index", "by sorting"])
    async def test_lifted_jobs_follow_the_failing_ones(self, store, monkeypatch, most_sorted):
        monkeypatch.setattr("everbell.stores.postgres.queries.job_lists.SORTED", most_sorted)
        all_names = ("a", "b", "w-stalled", "x-copy-fails", "y-copy-stalls", "z-fails")
        jobs = {name: await add_job(store, name) for name in all_names}
        copies = [
            replace(new_job(f"{name}@web1"), copy_of=jobs[name].id)
            for name in ("b", "x-copy-fails", "y-copy-stalls")
        ]
        _, failing_copy, stalled_copy = await store.add_jobs(copies, NOW)
        for job in (failing_copy, jobs["z-fails"]):
            await store.change_job(replace(job, failures=1), job.version, NOW)
        whole_lists = {
            (jobs["w-stalled"].id, stalled_copy.id): "zwxyab",
            (): "zxabwy",
        }

        for lifted, initials in whole_lists.items():
            where = JobFilter(order="attention", without_copies=True, lifted=lifted)
            for offset in range(6):
                page, _ = await store.list_jobs(where, Page(limit=2, offset=offset))
                assert "".join(job.name[0] for job in page) == initials[offset : offset + 2]

    async def test_what_runs_used_is_stored_and_added_up(self, store):
        job = await add_job(store)
        for state, failures, cpu_ms, memory_bytes in (
            ("succeeded", "reset", 5, 2**33),
            ("failed", "count", 7, 9),
            ("succeeded", "reset", None, None),
        ):
            run = await claimed(store, job)
            result = end(run, state=state, failures=failures, started_us=NOW, finished_us=NOW + SEC)
            await store.finish([replace(result, cpu_ms=cpu_ms, memory_bytes=memory_bytes)], NOW)
            stored = await store.get_run(run.key)
            assert stored.cpu_ms == cpu_ms
            assert stored.memory_bytes == memory_bytes
        await claimed(store, job)  # an unfinished run doesn't count

        # Memory is the highest peak, not a sum.
        sums = RunSums(
            runs=3, failures=1, timed=3, duration_us=3 * SEC, cpu_ms=12, memory_bytes=2**33
        )
        assert await store.sum_runs(RunFilter(from_us=NOW)) == {job.id: sums}
        assert await store.sum_runs(RunFilter(project_ids=())) == {}

    async def test_running_at_finds_every_attempt_that_touches_the_minute(self, store):
        async def finish(run, *, from_s, to_s, **result):
            times = {"started_us": NOW + from_s * SEC, "finished_us": NOW + to_s * SEC}
            await store.finish([end(run, **times, **result)], NOW)

        async def running_in_minute(*, from_s):
            runs = await store.list_runs(RunFilter(running_at_us=NOW + from_s * SEC), limit=9)
            return [run.key for run in runs]

        job = await add_job(store)
        long, retried, short, endless = [await claimed(store, job) for _ in range(4)]
        await store.mark_running([(endless, NOW + 400 * SEC)])
        await finish(long, from_s=0, to_s=600)
        await finish(retried, from_s=60, to_s=200, state="failed", next_due_us=NOW + 9000 * SEC)
        await finish(short, from_s=121, to_s=122)

        assert await running_in_minute(from_s=-60) == []
        assert await running_in_minute(from_s=120) == [short.key, retried.key, long.key]
        assert await running_in_minute(from_s=300) == [long.key]
        assert await running_in_minute(from_s=900) == [endless.key]

    async def test_planned_slots_are_counted_by_step_and_kind(self, store):
        # Minutes 0 and 1 run on time, minute 2 starts late, and minutes 3 to 15 are one missed row.
        job = await add_job(store)
        for delay_us in (1, 2, 2 * SEC):
            run = await claimed(store, job)
            await store.finish([end(run, started_us=run.key.slot_us + delay_us)], NOW)
        gap = replace(unclaimed(NOW + 3 * MINUTE, "missed"), until_us=NOW + 15 * MINUTE, count=13)
        job = await store.get_job(job.id)
        miss = decision(job, unclaimed_slots=(gap,), next_us=NOW + 16 * MINUTE)
        await store.decide("n1", [miss], NOW)
        await store.enqueue(new_run(job), NOW)  # a manual run isn't a planned slot

        counts = await store.count_runs(RunFilter(from_us=NOW), step_us=2 * MINUTE)

        # Steps are numbered since 1970. The missed row counts in the step of its first slot.
        first = NOW // (2 * MINUTE)
        steps = {count.mark: count.step - first for count in counts}
        slots = {count.mark: count.slots for count in counts}
        last_slots = {count.mark: count.last_us - NOW for count in counts}
        assert len(counts) == 3
        assert steps == {"ran": 0, "late": 1, "missed": 1}
        assert slots == {"ran": 2, "late": 1, "missed": 13}
        assert last_slots == {"ran": MINUTE, "late": 2 * MINUTE, "missed": 15 * MINUTE}
        assert await store.count_runs(RunFilter(job_id=job.id + 1), step_us=SEC) == []
        [late] = await store.list_runs(RunFilter(late=True), limit=9)
        assert late.key.slot_us == NOW + 2 * MINUTE

    async def test_runs_are_filtered_by_parent_and_without_messages(self, store):
        job = await add_job(store)
        alert = await add_job(store, "alert", action=SEND_MAIL)
        follower = await store.enqueue(replace(new_run(job), parent="7-1"), NOW)
        await store.enqueue(new_run(alert), NOW)

        async def runs(**where):
            return await store.list_runs(RunFilter(**where), limit=9)

        assert await runs(parent="7-1") == [follower]
        assert await runs(job_ids=(job.id, 99)) == [follower]
        assert await runs(without_alerts=True) == [follower]
        assert await runs(without_alerts=True, states=("queued",)) == [follower]

    async def test_the_audit_log_is_filtered(self, store):
        # "ops" creates project 1, and "ci" creates project 2.
        for who in ("ops", "ci"):
            entry = AuditEntry(at_us=NOW, who=who, what="project.create", kind="project")
            await store.audited(entry).add_project(project(who))

        async def authors(**where):
            entries = await store.list_audit(None, limit=9, where=AuditFilter(**where))
            return [entry.who for entry in entries]

        assert await authors(who="ops") == ["ops"]
        assert await authors(kind="project", target="2") == ["ci"]
        assert await authors(kind="job") == []

    async def test_sessions_are_listed_and_purged_apart_from_keys(self, store):
        expired_key = await store.add_credential(credential("key", expires_us=NOW))
        await store.add_credential(credential("expired link", kind="link", expires_us=NOW))
        session = credential("new", kind="session", origin="{}", expires_us=NOW + SEC)
        session = await store.add_credential(session)

        assert await store.purge_credentials(NOW + 1) == 1  # only the link

        assert await store.list_credentials(Page()) == ([expired_key], 1)
        assert await store.list_credentials(Page(), "session") == ([session], 1)
        assert session.kind == "session"
        assert session.origin == "{}"

    async def test_a_one_time_schedule_may_have_a_tab(self, store):
        await add_job(store, "a", cursor=None, schedule="@at\t2020-01-01T00:00:00Z")

        assert await names(store, finished=True) == ["a"]

    async def test_an_owner_that_looks_like_an_escape_is_found(self, store):
        await add_job(store, "a", owner="corp\\u00001", data="\\\0")

        assert await names(store, owner="corp\\u00001") == ["a"]
