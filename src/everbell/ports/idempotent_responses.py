"""The storage of responses to requests that have an idempotency key."""

from collections.abc import Sequence
from typing import Protocol

from everbell.domain.secrets.idempotent_responses import RequestAnswer


class AnswerStore(Protocol):
    """(credential, route, key) is unique. ``purge`` deletes the answers from before its time."""

    async def keep_answer(self, answer: RequestAnswer) -> None:
        """Store an answer. It replaces only an older one, or one that another key encrypts."""
        ...

    async def get_answer(self, credential_id: int, route: str, key: str) -> RequestAnswer | None:
        """Return an encrypted answer, if there is one."""
        ...

    async def answers_with_key(self, key_id: str) -> list[RequestAnswer]:
        """Return a batch of the answers that a key encrypts, in any order; empty = there are none.

        With ``PLAIN``, these are the answers that earlier releases have remembered.
        """
        ...

    async def reseal_answers(self, answers: Sequence[RequestAnswer]) -> None:
        """Store answers as ``keep_answer`` does, and erase their plain forms."""
        ...
