"""Encrypts the stored responses to requests, which may have passwords and secret URLs. Pure."""

from collections.abc import Sequence

from msgspec.structs import replace

from everbell.domain.record import Record
from everbell.domain.remembered import Topic, answer_topic, request_topic
from everbell.domain.secrets.secrets import decrypt, encrypt, key_id

PLAIN = ""
"""The ``key_id`` of an answer that isn't encrypted, as releases before 1.3 stored them."""


class RequestAnswer(Record, frozen=True):
    """The response to the request that a credential sent with the idempotency ``key``."""

    credential_id: int
    route: str
    key: str
    at_us: int
    key_id: str
    sealed: bytes

    @property
    def topic(self) -> Topic:
        """A name such as ``7 ROUTE answer``, for the credential 7.

        Releases before 1.3 stored the answer under it in the table ``remembered``. It is also part
        of the label that encryption authenticates, so changing it would make answers unreadable.
        """
        return answer_topic(request_topic(self.credential_id, self.route))


def plain_answer(topic: str, key: str, at_us: int, body: bytes | None) -> RequestAnswer:
    """Return the answer that is remembered under an ``answer_topic``."""
    credential_id, _, route = topic.removesuffix(answer_topic("")).partition(" ")
    return RequestAnswer(int(credential_id), route, key, at_us, PLAIN, body or b"")


def open_answer(keys: Sequence[bytes], answer: RequestAnswer) -> str | None:
    """Return the body of an answer; None = none of the keys decrypts it."""
    if answer.key_id == PLAIN:
        return answer.sealed.decode(errors="replace")
    key = next((key for key in keys if key_id(key) == answer.key_id), None)
    return None if key is None else decrypt(key, _label(answer), answer.sealed)


def seal_answer(keys: Sequence[bytes], answer: RequestAnswer, nonce: bytes) -> RequestAnswer:
    """Return an answer encrypted with the first key.

    If none of the keys decrypts it, its body is lost already, and the new one is empty.
    """
    sealed = encrypt(keys[0], _label(answer), open_answer(keys, answer) or "", nonce)
    return replace(answer, key_id=key_id(keys[0]), sealed=sealed)


def _label(answer: RequestAnswer) -> bytes:
    return f"{answer.topic}\n{answer.key}".encode()
