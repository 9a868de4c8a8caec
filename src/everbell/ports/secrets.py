"""The storage of encrypted values, and of the salts for signing callbacks.

- A *secret* is a named value of a project, which jobs use as ``${secret.NAME}``.
- An *earlier action* is the action that an edit of a job has replaced. It is kept for the job's
  history, and encrypted because it may contain passwords.
- A project's *salt* is a number from which the secret that signs its callbacks is derived.
  Replacing the salt rotates that secret. A project without a stored salt has the salt 0.
"""

from collections.abc import Collection
from typing import Protocol

from everbell.domain.jobs.earlier_action import EarlierAction
from everbell.domain.secrets.signing import SigningSalt
from everbell.domain.secrets.stored_secret import Secret


class SecretStore(Protocol):
    """Secrets, earlier actions and salts. The store sees only the ciphertext of the first two.

    - A secret's (project, name) is unique, and lists of secrets are sorted by it.
    - Deleting a project deletes its secrets, and deleting a job deletes its earlier actions.
    - ``DefinitionStore.change_job`` adds the earlier actions. A job keeps the last
      ``records.KEPT_ACTIONS``. The one before these stays without its ciphertext, to mark up to
      which version the actions are unknown.
    """

    async def set_secret(
        self, secret: Secret, most: int, *, is_confined: bool | None = None
    ) -> Secret:
        """Store or replace a secret, and return it without its ciphertext.

        A replaced secret keeps its ``created_us``. Raises NotFoundError (project), and LimitError
        if the project would have more than ``most`` secrets. ``is_confined``: a caller of one
        project has chosen the value; None = as before, or False for a new secret.
        """
        ...

    async def read_secrets(self, project_id: int, names: Collection[str]) -> list[Secret]:
        """Return the project's secrets with these names, with ciphertext; skip missing ones."""
        ...

    async def list_secrets(self, project_ids: tuple[int, ...] | None) -> list[Secret]:
        """Return secrets without their ciphertext; None = of all projects."""
        ...

    async def delete_secret(self, project_id: int, name: str) -> None:
        """Delete a secret. Raises NotFoundError."""
        ...

    async def earlier_actions(self, job_id: int) -> list[EarlierAction]:
        """Return the earlier actions of a job, oldest first."""
        ...

    async def erase_actions(self, job_id: int) -> None:
        """Delete a job's earlier actions. The last one stays as a mark, without its ciphertext."""
        ...

    async def jobs_with_earlier_actions(self, except_key_id: str) -> list[int]:
        """Return the sorted ids of jobs with an earlier action that another key has encrypted."""
        ...

    async def reseal_action(self, action: EarlierAction) -> None:
        """Replace the ciphertext of an earlier action, unless it has been erased."""
        ...

    async def replace_salt(
        self, project_id: int, salt: int, old_until_us: int, now_us: int | None = None
    ) -> None:
        """Store a project's new salt, and keep its current one as the old salt.

        Callbacks are signed with the old one too, until ``old_until_us``. This counts as a change
        for ``change_counter``. Raises NotFoundError (project), and StoreConflict if the stored old
        salt still signs at ``now_us``; None = replace it anyway.
        """
        ...

    async def signing_salts(self, known_sum: int = 0) -> dict[int, SigningSalt] | None:
        """Return the salts by project id; None = the caller's cached salts are up to date.

        ``known_sum`` is the sum of the cached current salts. It is compared with the stored sum.
        """
        ...
