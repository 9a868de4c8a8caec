"""Encrypts stored answers that are plain, or that an earlier key has encrypted.

An answer is the stored response to a request with an idempotency key, which is sent again if the
request is repeated. To seal it is to encrypt it. The first of ``keys`` is the current key, and the
others only decrypt what was stored before a change of keys.
"""

from collections.abc import Sequence

from everbell.domain.secrets.idempotent_responses import RequestAnswer, seal_answer
from everbell.domain.secrets.secrets import NONCE_BYTES
from everbell.ports.clock import Entropy
from everbell.ports.idempotent_responses import AnswerStore


def sealed(
    keys: Sequence[bytes], entropy: Entropy, answers: Sequence[RequestAnswer]
) -> list[RequestAnswer]:
    """Return answers encrypted with the first key."""
    return [seal_answer(keys, answer, entropy.token_bytes(NONCE_BYTES)) for answer in answers]


async def reseal_batch(
    store: AnswerStore, keys: Sequence[bytes], entropy: Entropy, old_id: str
) -> int:
    """Encrypt some answers of the key ``old_id`` with the first key; return how many.

    The id ``PLAIN`` selects the answers that aren't encrypted yet.
    """
    answers = await store.answers_with_key(old_id)
    if answers:
        await store.reseal_answers(sealed(keys, entropy, answers))
    return len(answers)
