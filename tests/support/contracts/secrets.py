"""Encrypted secrets of projects."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from everbell.domain.errors import LimitError, NotFoundError, StoreConflict
from everbell.domain.records import KEPT_ACTIONS, EarlierAction, Secret
from everbell.domain.secrets.answers import PLAIN, RequestAnswer
from everbell.domain.secrets.signing import SigningSalt
from everbell.ports.store import Store
from support.contracts.making import NOW, add_jobs, new_job, project

MOST = 3


def secret(name: str = "key", project_id: int = 1, **values: object) -> Secret:
    """Return a secret to be stored."""
    base = Secret(
        project_id=project_id,
        name=name,
        hosts=("a.example", "b.example:81"),
        key_id="k1",
        sealed=b"\x00\xffsealed",
        created_us=NOW,
        updated_us=NOW,
    )
    return replace(base, **values)


class SecretsContract:
    """The methods of ``SecretStore``."""

    async def test_a_secret_comes_back_as_it_was_stored(self, store: Store) -> None:
        await store.add_project(project())
        assert await store.set_secret(secret(), MOST) == secret(sealed=b"")
        assert await store.read_secrets(1, ["key", "other"]) == [secret()]
        assert await store.list_secrets(None) == [secret(sealed=b"")]

    async def test_a_new_salt_keeps_the_one_before_it(self, store: Store) -> None:
        await store.add_project(project())
        assert await store.signing_salts() is None
        for old, new in ((0, 1 << 40), (1 << 40, 7)):
            counter = await store.change_counter()
            await store.replace_salt(1, new, NOW)
            assert await store.change_counter() != counter
            assert await store.signing_salts(old) == {1: SigningSalt(1, new, old, NOW)}
            assert await store.signing_salts(new) is None
        await store.delete_project(1)
        assert await store.signing_salts(7) == {}
        with pytest.raises(NotFoundError):
            await store.replace_salt(1, 8, NOW)

    async def test_an_answer_is_moved_resealed_and_purged(self, store: Store) -> None:
        plain = RequestAnswer(12, "POST /jobs", "a key", NOW, PLAIN, b"{}")
        for scope in (plain.topic, "12 POST /jobs", "deleted job the answer"):
            await store.remember(scope, plain.key, plain.sealed, NOW)
        old = plain
        for key_id in ("k1", "k2"):
            assert await store.answers_with_key(old.key_id) == [old]
            new = replace(old, key_id=key_id, sealed=b"\0\xff" + key_id.encode())
            await store.reseal_answers([new])
            assert await store.answers_with_key(old.key_id) == []
            old = new
        await store.keep_answer(replace(new, sealed=b"second"))
        await store.purge(NOW, 10)
        assert await store.get_answer(12, "POST /jobs", "a key") == new
        assert await store.get_answer(13, "POST /jobs", "a key") is None
        await store.purge(NOW + 1, 10)
        assert await store.get_answer(12, "POST /jobs", "a key") is None

    async def test_a_new_value_replaces_the_old_one(self, store: Store) -> None:
        await store.add_project(project())
        await store.set_secret(secret(), 1)
        new = secret(hosts=(), key_id="k2", sealed=b"new", created_us=NOW + 5, updated_us=NOW + 5)
        assert (await store.set_secret(new, 1)).created_us == NOW
        assert await store.read_secrets(1, ["key"]) == [replace(new, created_us=NOW)]

    async def test_each_project_has_separate_secrets(self, store: Store) -> None:
        for name in "pq":
            await store.add_project(project(name))
        for name, owner in (("b", 1), ("a", 2), ("a", 1)):
            await store.set_secret(secret(name, owner, sealed=name.encode()), MOST)
        names = [(it.project_id, it.name) for it in await store.list_secrets(None)]
        assert names == [(1, "a"), (1, "b"), (2, "a")]
        assert [it.name for it in await store.list_secrets((2,))] == ["a"]
        assert await store.list_secrets(()) == []
        assert await store.read_secrets(2, ["b"]) == []
        assert [it.name for it in await store.read_secrets(1, {"b", "a"})] == ["a", "b"]

    async def test_a_project_has_room_for_so_many(self, store: Store) -> None:
        await store.add_project(project())
        for number in range(MOST):
            await store.set_secret(secret(str(number)), MOST)
        with pytest.raises(LimitError):
            await store.set_secret(secret("more"), MOST)
        await store.set_secret(secret("0"), MOST)
        assert len(await store.list_secrets(None)) == MOST

    async def test_what_is_not_there_is_not_found(self, store: Store) -> None:
        with pytest.raises(NotFoundError):
            await store.set_secret(secret(), MOST)
        await store.add_project(project())
        await store.set_secret(secret(), MOST)
        for owner, name in ((1, "KEY"), (1, ""), (2, "key")):
            with pytest.raises(NotFoundError):
                await store.delete_secret(owner, name)
        await store.delete_secret(1, "key")
        assert await store.list_secrets(None) == []

    async def test_secrets_go_with_their_project(self, store: Store) -> None:
        await store.add_project(project())
        await store.set_secret(secret(), MOST)
        await store.delete_project(1)
        assert await store.list_secrets(None) == []

    async def test_a_job_keeps_its_last_actions_until_they_are_erased(self, store: Store) -> None:
        job, other = await add_jobs(store, new_job("a"), new_job("b"))
        made = [EarlierAction(job.id, n, "k1", b"\0\xff") for n in range(1, KEPT_ACTIONS + 3)]
        for it in made:
            await store.change_job(job, it.version, NOW, replaced=it)
        others = EarlierAction(other.id, 1, "k2", b"other")
        await store.change_job(other, 1, NOW, replaced=others)
        with pytest.raises(StoreConflict):
            await store.change_job(other, 1, NOW, replaced=replace(others, version=2))
        assert await store.earlier_actions(job.id) == [EarlierAction(job.id, 2), *made[2:]]

        assert await store.jobs_with_earlier_actions("k2") == [job.id]
        again = replace(made[-1], key_id="k2", sealed=b"again")
        await store.reseal_action(again)
        assert (await store.earlier_actions(job.id))[-2:] == [made[-2], again]

        await store.erase_actions(job.id)
        await store.reseal_action(again)
        assert await store.earlier_actions(job.id) == [EarlierAction(job.id, again.version)]
        assert await store.jobs_with_earlier_actions("k3") == [other.id]
        assert await store.earlier_actions(other.id) == [others]
        await store.delete_job(other.id)
        assert await store.earlier_actions(other.id) == []
