"""The storage of responses to requests that have an idempotency key."""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, Protocol

from everbell.domain.secrets.idempotent_responses import RequestAnswer
from everbell.ports.bulk import Remembered


class Receipt(NamedTuple):
    """What a request with an idempotency key stores in the transaction of its change."""

    plans: Sequence[Remembered]
    """If one of their keys has a value, nothing is stored, and the change raises UserError."""
    respond: Callable[[Any], RequestAnswer] | None = None
    """Builds the answer from the change's result. It may be called again, and in another thread."""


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
