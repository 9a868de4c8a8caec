"""Jobs, their versions, and lists of them."""

import asyncio

import pytest
from msgspec.structs import replace

from everbell.domain.errors import ConflictError, LimitError, NotFoundError, StoreConflict
from everbell.domain.job import Job
from everbell.domain.jobs.actions import HttpAction, ScriptAction
from everbell.domain.jobs.policies import Misfire, Retry
from everbell.domain.run import RunKey
from everbell.ports.definitions import JobChange
from everbell.ports.store import JobFilter, Page, RunFilter, Store
from support.contracts.making import (
    NOW,
    SEC,
    add_job,
    add_jobs,
    claimed,
    decision,
    definition,
    end,
    new_job,
    new_run,
    project,
)


class JobsContract:
    """``add_jobs``, ``change_job``, ``delete_job`` and the lists."""

    async def test_jobs_come_back_in_the_order_given(self, store: Store) -> None:
        jobs = await add_jobs(store, new_job("b", cursor=None), new_job("a"))
        assert [(job.id, job.name, job.next_slot_us) for job in jobs] == [
            (1, "b", None),
            (2, "a", NOW),
        ]
        assert jobs[1] == Job(
            id=2,
            uuid="uuid-a-1",
            project_id=1,
            definition=definition("a"),
            version=1,
            enabled=True,
            created_us=NOW,
            updated_us=NOW,
            next_slot_us=NOW,
        )

    async def test_a_definition_comes_back_as_it_was_given(self, store: Store) -> None:
        await store.add_project(project())
        rich = definition(
            "ünï ✓ 'quoted' \"x\" % ; --",
            schedule="@hourly",
            timezone="Europe/Stockholm",
            data={"a": [1, 2.5, None, True, "é"], "b": {}},
            tags=("x", "y"),
            retry=Retry(max=3, on=("failed",)),
            misfire=Misfire(policy="all"),
        )
        for name, action in (
            ("h", HttpAction(url="http://x/", headers={"a": "b"})),
            ("s", ScriptAction(text="#!\n\0exit", args=("1",))),
        ):
            given = replace(rich, name=name, action=action)
            [job] = await store.add_jobs([replace(new_job(name), definition=given)], NOW)
            assert (await store.get_job(job.id)).definition == given

    async def test_add_jobs_is_all_or_nothing(self, store: Store) -> None:
        await add_job(store, "taken")
        with pytest.raises(ConflictError):
            await store.add_jobs([new_job("new"), new_job("taken")], NOW)
        with pytest.raises(ConflictError):
            await store.add_jobs([new_job("twice"), new_job("twice")], NOW)
        with pytest.raises(NotFoundError):
            await store.add_jobs([new_job("new"), new_job("x", 99)], NOW)
        jobs, total = await store.list_jobs(JobFilter(), Page())
        assert [job.name for job in jobs] == ["taken"]
        assert total == 1

    async def test_names_of_jobs_are_unique_inside_their_project(self, store: Store) -> None:
        first = await add_job(store, "a")
        second = await add_job(store, "b")
        other = await store.add_project(project("q"))
        [same] = await store.add_jobs([new_job("a", other.id)], NOW)
        assert same.name == first.name
        changed = replace(second, definition=definition("a"))
        with pytest.raises(ConflictError):
            await store.change_job(changed, 1, NOW)
        assert await store.get_job(second.id) == second

    async def test_a_job_is_found_by_id_or_uuid(self, store: Store) -> None:
        job = await add_job(store)
        for key in (job.id, str(job.id), job.uuid):
            assert await store.get_job(key) == job
        with pytest.raises(NotFoundError):
            await store.get_job(job.name)

    async def test_get_jobs_returns_those_that_exist_in_order_of_id(self, store: Store) -> None:
        await add_jobs(store, new_job("a"), new_job("b"))
        assert [job.id for job in await store.get_jobs([9, 2, 1, 2])] == [1, 2]

    async def test_jobs_are_filtered_counted_and_listed_by_id(self, store: Store) -> None:
        await add_jobs(store, new_job("Backup db"), new_job("mail"), new_job("BACKUP_%"))
        other = await store.add_project(project("q"))
        await store.add_jobs([replace(new_job("straße", other.id), enabled=False)], NOW)

        async def ids(where: JobFilter, page: Page | None = None) -> tuple[list[int], int]:
            jobs, total = await store.list_jobs(where, page or Page())
            return [job.id for job in jobs], total

        assert await ids(JobFilter(), Page(limit=2, offset=1)) == ([2, 3], 4)
        assert await ids(JobFilter(search="backup")) == ([1, 3], 2)
        assert await ids(JobFilter(search="_%")) == ([3], 1)
        assert await ids(JobFilter(search="STRASSE")) == ([4], 1)
        assert await ids(JobFilter(name="mail")) == ([2], 1)
        assert await ids(JobFilter(project_ids=(2,))) == ([4], 1)
        assert await ids(JobFilter(project_ids=())) == ([], 0)
        assert await ids(JobFilter(enabled=False)) == ([4], 1)
        await store.change_job(replace(await store.get_job(2), parked="broken"), 1, NOW)
        await store.change_job(replace(await store.get_job(3), quarantined="a bug"), 1, NOW)
        assert await ids(JobFilter(parked=True)) == ([2, 3], 2)
        assert await ids(JobFilter(parked=False)) == ([1, 4], 2)

    async def test_a_page_of_jobs_ends_before_it_gets_too_long(self, store: Store) -> None:
        large = [
            replace(new_job(f"j{number}"), definition=definition(f"j{number}", data="ä" * 5_000))
            for number in range(5)
        ]
        await add_jobs(store, *large)

        async def ids(max_bytes: int, offset: int = 0) -> list[int]:
            page = Page(limit=4, offset=offset, max_bytes=max_bytes)
            jobs, total = await store.list_jobs(JobFilter(), page)
            assert total == 5
            return [job.id for job in jobs]

        assert await ids(1) == [1]
        assert await ids(25_000) == [1, 2]
        assert await ids(25_000, 2) == [3, 4]
        assert await ids(100_000) == [1, 2, 3, 4]
        assert await ids(1, 5) == []

    async def test_change_job_is_a_compare_and_set_on_the_version(self, store: Store) -> None:
        job = await add_job(store)
        new = replace(job, definition=definition("n"), next_slot_us=NOW + 9, failures=2)
        changed = await store.change_job(new, 1, NOW + 1)
        assert changed == replace(new, version=2, updated_us=NOW + 1)
        with pytest.raises(StoreConflict):
            await store.change_job(new, 1, NOW + 2)
        assert await store.get_job(job.id) == changed
        with pytest.raises(NotFoundError):
            await store.change_job(replace(job, id=99), 1, NOW)

    async def test_change_jobs_stores_each_change(self, store: Store) -> None:
        jobs = [await add_job(store, name) for name in ("extract", "load")]
        changes = [JobChange(replace(job, next_slot_us=NOW + 9), 1) for job in reversed(jobs)]

        stored = await store.change_jobs(changes, NOW + 1)

        assert [job.name for job in stored] == ["load", "extract"]
        assert [job.next_slot_us for job in stored] == [NOW + 9, NOW + 9]

    async def test_change_jobs_stores_nothing_after_a_conflict(self, store: Store) -> None:
        extract, load = [await add_job(store, name) for name in ("extract", "load")]

        with pytest.raises(StoreConflict):
            await store.change_jobs([JobChange(extract, 1), JobChange(load, 7)], NOW + 1)

        assert await store.get_job(extract.id) == extract

    async def test_a_mark_stores_its_followers_as_failed(self, store: Store) -> None:
        job, follower = [await add_job(store, name) for name in ("extract", "load")]
        mark = replace(new_run(job, "r1"), work=RunKey(NOW, job.id))
        new = replace(new_run(follower, "1-ab"), trigger="chain", parent=mark.key.id)

        await store.add_mark(mark, NOW + 9, 0, [new])

        [stored] = await store.list_runs(RunFilter(states=("failed",)), 5)
        assert stored.key == new.key
        assert stored.parent == mark.key.id
        assert stored.started_us is None
        assert (await store.get_job(follower.id)).failures == 0

    @pytest.mark.parametrize(("cursor_us", "is_stored"), [(NOW, True), (NOW + 1, False)])
    async def test_a_mark_only_takes_the_key_of_an_undecided_slot(
        self, store: Store, cursor_us: int, is_stored: bool
    ) -> None:
        job = await add_job(store)
        await store.change_job(replace(job, next_slot_us=cursor_us), job.version, NOW)

        assert await store.add_mark(new_run(job, ""), NOW + 9, 0) == is_stored

    async def test_of_many_changes_at_once_one_wins(self, store: Store) -> None:
        job = await add_job(store)
        answers = await asyncio.gather(
            *(
                store.change_job(replace(job, definition=definition(f"n{i}")), 1, NOW)
                for i in range(20)
            ),
            return_exceptions=True,
        )
        lost = [it for it in answers if isinstance(it, StoreConflict)]
        assert len(lost) == 19
        assert (await store.get_job(job.id)).version == 2

    async def test_the_first_version_outlasts_a_change(self, store: Store) -> None:
        job = await add_job(store, schedule="@daily", data="password")
        [first] = await store.job_versions(job.id)
        assert first.definition.schedule == "@daily"
        assert first.definition.data is None
        await store.change_job(replace(job, definition=definition(schedule="@hourly")), 1, NOW + 1)
        assert (await store.job_versions(job.id))[0] == first

    async def test_a_change_records_a_version(self, store: Store) -> None:
        job = await add_job(store)
        new = replace(job, definition=definition(schedule="@daily"), enabled=False)
        await store.change_job(new, 1, NOW + 5)
        versions = await store.job_versions(job.id)
        assert [
            (it.job_id, it.version, it.since_us, it.enabled, it.definition.schedule)
            for it in versions
        ] == [(1, 1, NOW, True, None), (1, 2, NOW + 5, False, "@daily")]

    async def test_deleting_a_job_removes_all_that_belongs_to_it(self, store: Store) -> None:
        job = await add_job(store)
        other = await add_job(store, "other")
        run = await claimed(store, job)
        kept = await claimed(store, other)
        await store.enqueue(new_run(job), NOW)
        await store.delete_job(job.id)
        assert await store.job_versions(job.id) == []
        assert await store.list_runs(RunFilter(), 10) == [kept]
        for again in (store.delete_job(job.id), store.get_run(run.key)):
            with pytest.raises(NotFoundError):
                await again
        with pytest.raises(NotFoundError):
            await store.enqueue(new_run(job), NOW)
        assert await store.take_queued("n1", NOW, 10) == []

    @pytest.mark.parametrize("is_interrupted", [False, True])
    async def test_a_deferred_history_is_deleted_later(
        self, store: Store, is_interrupted: bool
    ) -> None:
        job = await add_job(store)
        other = await add_job(store, "other")
        await store.finish([end(await claimed(store, job)), end(await claimed(store, other))], NOW)

        await store.delete_job(job.id, defers_history=True)
        assert await store.get_jobs([job.id]) == []
        if is_interrupted:
            await store.purge(0, 10)
        else:
            await store.delete_history(job.id)
        await store.delete_history(other.id)

        assert [run.key.job_id for run in await store.list_runs(RunFilter(), 10)] == [other.id]

    async def test_a_job_is_deleted_only_at_the_version_expected(self, store: Store) -> None:
        job = await add_job(store)
        with pytest.raises(StoreConflict):
            await store.delete_job(job.id, job.version + 1)
        assert await store.get_job(job.id) == job
        with pytest.raises(NotFoundError):
            await store.delete_job(99, 1)
        await store.delete_job(job.id, job.version)
        assert await store.list_jobs(JobFilter(), Page()) == ([], 0)

    async def test_a_project_gets_no_more_jobs_than_said(self, store: Store) -> None:
        job = await add_job(store)
        with pytest.raises(LimitError):
            await store.add_jobs([new_job("b"), new_job("c")], NOW, 2)
        assert await store.list_jobs(JobFilter(), Page()) == ([job], 1)
        await store.add_jobs([new_job("b")], NOW, 2)
        other = await store.add_project(project("other"))
        await store.add_jobs([new_job("c", other.id)], NOW, 1)

    async def test_the_name_of_a_deleted_job_can_be_used_again(self, store: Store) -> None:
        job = await add_job(store)
        await store.delete_job(job.id)
        [again] = await store.add_jobs([replace(new_job(), uuid="u2")], NOW)
        assert again.name == job.name
        assert again.version == 1
        assert again.id > job.id

    async def test_a_quarantined_job_is_out_of_service_but_listed(self, store: Store) -> None:
        job = await add_job(store)
        await store.decide("n1", [decision(job, quarantine="unreadable")], NOW)
        assert await store.due(NOW + SEC, 10) == []
        [listed], _ = await store.list_jobs(JobFilter(), Page())
        assert listed.quarantined == "unreadable"
        assert listed.version == 1
        changed = await store.change_job(replace(listed, quarantined=""), 1, NOW)
        assert [it.id for it in await store.due(NOW + SEC, 10)] == [changed.id]

    async def test_lists_continue_after_an_id(self, store: Store) -> None:
        jobs = await add_jobs(store, *(new_job(name) for name in "abc"))
        found, total = await store.list_jobs(JobFilter(after=jobs[0].id), Page(limit=1))
        assert [job.name for job in found] == ["b"]
        assert total == 2
