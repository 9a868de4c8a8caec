"""The private hosts of projects, and the marks of confined jobs and secrets."""

import pytest
from msgspec.structs import replace

from everbell.domain.errors import NotFoundError
from everbell.domain.jobs.deleted import DeletedJob
from everbell.domain.projects.project import Project
from everbell.domain.secrets.stored_secret import Secret
from support.contracts.making import NOW, add_job, add_jobs, new_job

UNKNOWN_ID = 99


async def add_project(store, name):
    project = Project(id=0, uuid=name, name=name, description="", created_us=NOW, updated_us=NOW)
    return (await store.add_project(project)).id


async def hosts_of(store, project_id, among=None):
    return (await store.host_lists([project_id], among))[project_id].hosts


class PrivateHostsContract:
    async def test_a_new_project_has_an_empty_list_of_hosts(self, store):
        shop = await add_project(store, "shop")

        await store.add_host_list(shop, ["app:80"], NOW)

        assert await hosts_of(store, shop) == set()
        assert await store.projects_without_host_list() == []

    async def test_a_host_is_allowed_and_removed_for_one_project(self, store):
        shop, other = await add_project(store, "shop"), await add_project(store, "other")
        for host in ("app:80", "db", "db"):
            await store.set_host(shop, host, NOW, is_allowed=True)

        await store.set_host(shop, "app:80", NOW, is_allowed=False)

        assert await hosts_of(store, shop) == {"db"}
        assert await hosts_of(store, other) == set()

    async def test_some_hosts_are_looked_up(self, store):
        shop = await add_project(store, "shop")
        for host in ("app:80", "db"):
            await store.set_host(shop, host, NOW, is_allowed=True)

        assert await hosts_of(store, shop, among=["db", "cache"]) == {"db"}
        assert await hosts_of(store, shop, among=[]) == set()

    async def test_a_change_of_hosts_has_the_highest_revision_although_a_clock_is_behind(
        self, store
    ):
        shop, other = await add_project(store, "shop"), await add_project(store, "other")
        await store.set_host(shop, "app", NOW, is_allowed=True)

        await store.set_host(other, "app", NOW - 1000, is_allowed=True)

        assert await store.changed_host_lists(NOW) == {other: NOW + 1}

    async def test_the_hosts_are_deleted_with_their_project(self, store):
        shop = await add_project(store, "shop")
        await store.set_host(shop, "app", NOW, is_allowed=True)

        await store.delete_project(shop)

        assert await store.host_lists([shop]) == {}
        with pytest.raises(NotFoundError):
            await store.set_host(shop, "app", NOW, is_allowed=True)

    async def test_a_new_job_is_stored_as_confined(self, store):
        confined, free = await add_jobs(
            store, replace(new_job("a"), is_confined=True), new_job("b")
        )

        assert await store.confined_jobs([confined.id, free.id, UNKNOWN_ID]) == {confined.id}

    async def test_the_mark_of_a_job_changes_only_if_it_is_given(self, store):
        job = await add_job(store)

        marks = []
        for is_confined in (True, None, False, None):
            job = await store.change_job(job, job.version, NOW, is_confined=is_confined)
            marks.append(bool(await store.confined_jobs([job.id])))

        assert marks == [True, True, False, False]

    async def test_the_mark_of_a_secret_changes_only_if_it_is_given(self, store):
        shop = await add_project(store, "shop")
        secret = Secret(project_id=shop, name="HOOK", key_id="k", sealed=b"x")

        marks = []
        for is_confined in (None, True, None, False):
            await store.set_secret(secret, 10, is_confined=is_confined)
            marks.append(await store.has_confined_secret(shop, ["HOOK", "OTHER"]))

        assert marks == [False, True, True, False]

    async def test_a_deleted_job_keeps_its_mark(self, store):
        shop = await add_project(store, "shop")
        deleted = DeletedJob(
            job_id=1, uuid="u", project_id=shop, name="a", deleted_us=NOW, key_id="k", sealed=b"x"
        )

        await store.keep_deleted_job(replace(deleted, is_confined=True), 10)

        [found] = await store.find_deleted_jobs("a", shop)
        assert found.is_confined is True
