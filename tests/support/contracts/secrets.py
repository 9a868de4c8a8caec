"""What a store keeps encrypted or secret: secrets, salts, answers and earlier actions.

``sealed`` is a ciphertext, and ``key_id`` names its key. To *reseal* is to store it under another
key. The first project gets the id 1. ``MOST`` is the limit on a project's secrets.
"""

import pytest
from msgspec.structs import replace

from everbell.domain.errors import LimitError, NotFoundError, StoreConflict
from everbell.domain.jobs.earlier_action import KEPT_ACTIONS, EarlierAction
from everbell.domain.secrets.idempotent_responses import PLAIN, RequestAnswer
from everbell.domain.secrets.signing import SigningSalt
from everbell.domain.secrets.stored_secret import Secret
from everbell.ports.store import Store
from support.contracts.making import NOW, add_jobs, new_job, project

MOST = 3
PLAIN_ANSWER = RequestAnswer(
    credential_id=12, route="POST /jobs", key="a key", at_us=NOW, key_id=PLAIN, sealed=b"{}"
)
"""The response to a request with an idempotency key, as releases before 1.3 stored it."""
K1_ANSWER = replace(PLAIN_ANSWER, key_id="k1", sealed=b"\0\xffk1")
K2_ANSWER = replace(PLAIN_ANSWER, key_id="k2", sealed=b"\0\xffk2")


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


def places(secrets: list[Secret]) -> list[tuple[int, str]]:
    """Return the project id and the name of each secret."""
    return [(one.project_id, one.name) for one in secrets]


class SecretsContract:
    """The methods of ``SecretStore`` and ``AnswerStore``."""

    async def test_a_secret_comes_back_as_it_was_stored(self, store: Store) -> None:
        await store.add_project(project())

        stored = await store.set_secret(secret(), MOST)

        # Only `read_secrets` returns the ciphertext.
        assert stored == secret(sealed=b"")
        assert await store.read_secrets(1, ["key", "other"]) == [secret()]
        assert await store.list_secrets(None) == [secret(sealed=b"")]

    async def test_a_new_salt_keeps_the_one_before_it(self, store: Store) -> None:
        """``signing_salts`` returns None if the caller knows the sum of the current salts."""
        no_salt, first_salt, second_salt = 0, 1 << 40, 7
        await store.add_project(project())
        assert await store.signing_salts() is None

        # Each new salt counts as a change, and turns the current salt into the old one.
        for old, new in ((no_salt, first_salt), (first_salt, second_salt)):
            counter = await store.change_counter()
            await store.replace_salt(1, salt=new, old_until_us=NOW)
            salts = SigningSalt(project_id=1, salt=new, old_salt=old, old_until_us=NOW)
            assert await store.change_counter() != counter
            assert await store.signing_salts(known_sum=old) == {1: salts}
            assert await store.signing_salts(known_sum=new) is None

        # A deleted project has no salts, and gets none.
        await store.delete_project(1)
        assert await store.signing_salts(known_sum=second_salt) == {}
        with pytest.raises(NotFoundError):
            await store.replace_salt(1, salt=8, old_until_us=NOW)

    async def test_a_salt_stays_while_the_old_one_signs(self, store: Store) -> None:
        await store.add_project(project())
        await store.replace_salt(1, salt=7, old_until_us=NOW + 1, now_us=NOW)

        with pytest.raises(StoreConflict):
            await store.replace_salt(1, salt=8, old_until_us=NOW + 9, now_us=NOW)
        await store.replace_salt(1, salt=9, old_until_us=NOW + 9, now_us=NOW + 1)

        assert await store.signing_salts() == {1: SigningSalt(1, 9, 7, NOW + 9)}

    async def test_a_resealed_answer_leaves_its_old_key(self, store: Store) -> None:
        # Of three remembered values, only the first has the topic of an answer.
        for topic in (PLAIN_ANSWER.topic, "12 POST /jobs", "deleted job the answer"):
            await store.remember(topic, PLAIN_ANSWER.key, PLAIN_ANSWER.sealed, NOW)
        assert await store.answers_with_key(PLAIN) == [PLAIN_ANSWER]

        await store.reseal_answers([K1_ANSWER])
        assert await store.answers_with_key(PLAIN) == []
        assert await store.answers_with_key("k1") == [K1_ANSWER]

        await store.reseal_answers([K2_ANSWER])
        assert await store.answers_with_key("k1") == []

    async def test_the_first_answer_to_a_request_stays_until_it_is_purged(self, store):
        await store.reseal_answers([K1_ANSWER])
        await store.reseal_answers([K2_ANSWER])

        # Neither a second answer nor a purge of older rows changes it. Only credential 12 gets it.
        await store.keep_answer(replace(K2_ANSWER, sealed=b"second"))
        await store.purge(before_us=NOW, limit=10)
        assert await store.get_answer(12, "POST /jobs", "a key") == K2_ANSWER
        assert await store.get_answer(13, "POST /jobs", "a key") is None

        await store.purge(before_us=NOW + 1, limit=10)
        assert await store.get_answer(12, "POST /jobs", "a key") is None

    async def test_a_new_value_replaces_the_old_one(self, store: Store) -> None:
        await store.add_project(project())
        await store.set_secret(secret(), most=1)
        new = secret(hosts=(), key_id="k2", sealed=b"new", created_us=NOW + 5, updated_us=NOW + 5)

        stored = await store.set_secret(new, most=1)

        assert stored.created_us == NOW
        assert await store.read_secrets(1, ["key"]) == [replace(new, created_us=NOW)]

    async def test_each_project_has_separate_secrets(self, store: Store) -> None:
        await store.add_project(project("first"))
        await store.add_project(project("second"))

        for project_id, name in ((1, "b"), (2, "a"), (1, "a")):
            await store.set_secret(secret(name, project_id, sealed=name.encode()), MOST)

        assert places(await store.list_secrets(None)) == [(1, "a"), (1, "b"), (2, "a")]
        assert places(await store.list_secrets((2,))) == [(2, "a")]
        assert await store.list_secrets(()) == []
        assert await store.read_secrets(2, ["b"]) == []
        assert places(await store.read_secrets(1, {"b", "a"})) == [(1, "a"), (1, "b")]

    async def test_a_project_at_its_limit_can_only_replace_secrets(self, store: Store) -> None:
        await store.add_project(project())
        for number in range(MOST):
            await store.set_secret(secret(str(number)), MOST)

        with pytest.raises(LimitError):
            await store.set_secret(secret("more"), MOST)
        await store.set_secret(secret("0"), MOST)

        assert len(await store.list_secrets(None)) == MOST

    async def test_a_secret_needs_its_project_and_is_deleted_by_its_exact_name(self, store):
        with pytest.raises(NotFoundError):
            await store.set_secret(secret("key"), MOST)

        await store.add_project(project())
        await store.set_secret(secret("key"), MOST)
        for project_id, name in ((1, "KEY"), (1, ""), (2, "key")):
            with pytest.raises(NotFoundError):
                await store.delete_secret(project_id, name)

        await store.delete_secret(1, "key")
        assert await store.list_secrets(None) == []

    async def test_secrets_go_with_their_project(self, store: Store) -> None:
        await store.add_project(project())
        await store.set_secret(secret(), MOST)

        await store.delete_project(1)

        assert await store.list_secrets(None) == []

    async def test_a_job_keeps_its_last_actions_until_they_are_erased(self, store: Store) -> None:
        """An edit stores the action that it replaces. One without a ciphertext only marks a gap."""
        job, other = await add_jobs(store, new_job("a"), new_job("b"))
        actions = [
            EarlierAction(job.id, version, key_id="k1", sealed=b"\0\xff")
            for version in range(1, KEPT_ACTIONS + 3)
        ]
        _first, second, *kept = actions
        *_, next_to_last, last = actions
        action_of_other = EarlierAction(other.id, version=1, key_id="k2", sealed=b"other")

        # One job gets two edits more than are kept. The other gets one, and one that is refused.
        for action in actions:
            await store.change_job(job, action.version, NOW, replaced=action)
        await store.change_job(other, other.version, NOW, replaced=action_of_other)
        refused = replace(action_of_other, version=2)
        with pytest.raises(StoreConflict):
            await store.change_job(other, other.version, NOW, replaced=refused)
        gap = EarlierAction(job.id, second.version)
        assert await store.earlier_actions(job.id) == [gap, *kept]
        assert await store.jobs_with_earlier_actions(except_key_id="k2") == [job.id]

        # Resealing changes only the given version.
        resealed = replace(last, key_id="k2", sealed=b"again")
        await store.reseal_action(resealed)
        last_two = (await store.earlier_actions(job.id))[-2:]
        assert last_two == [next_to_last, resealed]

        # Erasing leaves only a gap, which resealing doesn't fill. The other job keeps its action.
        await store.erase_actions(job.id)
        await store.reseal_action(resealed)
        assert await store.earlier_actions(job.id) == [EarlierAction(job.id, last.version)]
        assert await store.jobs_with_earlier_actions(except_key_id="k3") == [other.id]
        assert await store.earlier_actions(other.id) == [action_of_other]

        # Deleting a job deletes its actions.
        await store.delete_job(other.id)
        assert await store.earlier_actions(other.id) == []
