"""The storage of encrypted secrets."""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol

from everbell.domain.records import EarlierAction, Secret
from everbell.domain.secrets.signing import SigningSalt


class SecretStore(Protocol):
    """Secrets of projects, and earlier actions of jobs. The store sees only ciphertext.

    - (project, name) is unique. ``set_secret`` stores a new secret or replaces an existing one, but
      keeps its ``created_us``. Raises LimitError if the project would have more than ``most``.
    - ``read_secrets`` returns secrets with their ciphertext, ``list_secrets`` without, both sorted
      by (project, name).
    - Deleting a project deletes its secrets.
    - ``change_job`` stores the action that it ``replaced``. A job keeps the last ``KEPT_ACTIONS``
      and, without its ciphertext, the one before these. Deleting the job deletes them.
    """

    async def set_secret(self, secret: Secret, most: int) -> Secret:
        """Store a secret and return it without its ciphertext. Raises NotFoundError (project)."""
        ...

    async def read_secrets(self, project_id: int, names: Collection[str]) -> list[Secret]:
        """Return the project's secrets with these names; missing ones are left out."""
        ...

    async def list_secrets(self, project_ids: tuple[int, ...] | None) -> list[Secret]:
        """Return secrets; None = of all projects."""
        ...

    async def delete_secret(self, project_id: int, name: str) -> None:
        """Delete a secret. Raises NotFoundError."""
        ...

    async def earlier_actions(self, job_id: int) -> list[EarlierAction]:
        """Return the earlier actions of a job, oldest first."""
        ...

    async def erase_actions(self, job_id: int) -> None:
        """Keep only the last earlier action of a job, without its ciphertext."""
        ...

    async def jobs_with_earlier_actions(self, except_key_id: str) -> list[int]:
        """Return the sorted ids of jobs with an earlier action that another key has encrypted."""
        ...

    async def reseal_action(self, action: EarlierAction) -> None:
        """Replace the ciphertext of an earlier action, unless it has been erased."""
        ...

    async def replace_salt(self, project_id: int, salt: int, old_until_us: int) -> None:
        """Store a project's new salt; its current one, or 0, becomes the old one.

        This counts as a change for ``change_counter``. Raises NotFoundError (project).
        """
        ...

    async def signing_salts(self, known_sum: int = 0) -> dict[int, SigningSalt] | None:
        """Return the salts by project id; None if the sum of the current ones is ``known_sum``."""
        ...
