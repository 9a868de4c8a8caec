"""Encrypted secrets in memory."""

from collections.abc import Collection

from msgspec.structs import replace

from everbell.domain.errors import StoreConflict, no_such, too_many_secrets
from everbell.domain.jobs.earlier_action import KEPT_ACTIONS, EarlierAction
from everbell.domain.secrets.idempotent_responses import PLAIN, plain_answer
from everbell.domain.secrets.signing import SigningSalt
from everbell.domain.secrets.stored_secret import Secret
from support.memory_store.audit import noted
from support.memory_store.data import Data


class MemorySecrets:
    """Implements ``everbell.ports.secrets.SecretStore``."""

    _data: Data

    @noted
    async def set_secret(
        self, secret: Secret, most: int, *, is_confined: bool | None = None
    ) -> Secret:
        """See SecretStore."""
        if secret.project_id not in self._data.projects:
            raise no_such("project", secret.project_id)
        key, stored = (secret.project_id, secret.name), self._data.secrets
        old = stored.get(key)
        if old is None and sum(project == secret.project_id for project, _ in stored) >= most:
            raise too_many_secrets(most)
        stored[key] = secret if old is None else replace(secret, created_us=old.created_us)
        if old is None or is_confined is not None:
            self._data.confined_secrets[key] = bool(is_confined)
        return replace(stored[key], sealed=b"")

    async def read_secrets(self, project_id: int, names: Collection[str]) -> list[Secret]:
        """See SecretStore."""
        keys = [(project_id, name) for name in sorted(set(names))]
        return [self._data.secrets[key] for key in keys if key in self._data.secrets]

    async def list_secrets(self, project_ids: tuple[int, ...] | None) -> list[Secret]:
        """See SecretStore."""
        return [
            replace(secret, sealed=b"")
            for (project_id, _), secret in sorted(self._data.secrets.items())
            if project_ids is None or project_id in project_ids
        ]

    @noted
    async def delete_secret(self, project_id: int, name: str) -> None:
        """See SecretStore."""
        if self._data.secrets.pop((project_id, name), None) is None:
            raise no_such("secret", name)

    def _keep_action(self, action: EarlierAction) -> None:
        self._data.earlier.setdefault(action.job_id, []).append(action)
        self._trim(action.job_id, KEPT_ACTIONS)

    def _trim(self, job_id: int, kept: int) -> None:
        found = self._data.earlier.get(job_id, [])
        if (extra := len(found) - kept) > 0:
            found[:extra] = [EarlierAction(job_id, found[extra - 1].version)]

    async def earlier_actions(self, job_id: int) -> list[EarlierAction]:
        """See SecretStore."""
        return list(self._data.earlier.get(job_id, ()))

    @noted
    async def erase_actions(self, job_id: int) -> None:
        """See SecretStore."""
        self._trim(job_id, 0)

    async def jobs_with_earlier_actions(self, except_key_id: str) -> list[int]:
        """See SecretStore."""
        found = (it for kept in self._data.earlier.values() for it in kept)
        return sorted({it.job_id for it in found if it.key_id not in {"", except_key_id}})

    async def reseal_action(self, action: EarlierAction) -> None:
        """See SecretStore."""
        found = self._data.earlier.get(action.job_id, [])
        found[:] = [action if it.key_id and it.version == action.version else it for it in found]

    @noted
    async def replace_salt(self, project_id, salt, old_until_us, now_us=None):
        """See SecretStore."""
        if project_id not in self._data.projects:
            raise no_such("project", project_id)
        old = self._data.signing.get(project_id)
        if old and now_us is not None and now_us < old.old_until_us:
            raise StoreConflict("the project's old salt still signs")
        new = SigningSalt(project_id, salt, old.salt if old else 0, old_until_us)
        self._data.signing[project_id] = new
        self._data.own_changes += 1

    async def signing_salts(self, known_sum=0):
        """See SecretStore."""
        salts = {key: row for key, row in self._data.signing.items() if key in self._data.projects}
        return None if sum(row.salt for row in salts.values()) == known_sum else salts

    async def keep_answer(self, answer):
        """See AnswerStore."""
        key = (answer.credential_id, answer.route, answer.key)
        kept = self._data.answers.get(key)
        if kept is None or kept.at_us < answer.at_us or kept.key_id != answer.key_id:
            self._data.answers[key] = answer

    async def get_answer(self, credential_id, route, key):
        """See AnswerStore."""
        return self._data.answers.get((credential_id, route, key))

    async def answers_with_key(self, key_id):
        """See AnswerStore."""
        if key_id != PLAIN:
            return [answer for answer in self._data.answers.values() if answer.key_id == key_id]
        return [
            plain_answer(scope, key, at_us, value)
            for (scope, key), (value, at_us) in self._data.remembered.items()
            if scope[0].isdigit() and scope.endswith(" answer")
        ]

    async def reseal_answers(self, answers):
        """See AnswerStore."""
        for answer in answers:
            await self.keep_answer(answer)
            self._data.remembered.pop((answer.topic, answer.key), None)

    def _purge_answers(self, before_us, limit):
        answers = self._data.answers
        oldest = sorted((answer.at_us, key) for key, answer in answers.items())[:limit]
        expired = [key for at_us, key in oldest if at_us < before_us]
        for key in expired:
            del answers[key]
        return len(expired)
