"""Responses to requests that have an idempotency key."""

from __future__ import annotations

from collections.abc import Sequence

import apsw
from msgspec.structs import astuple

from everbell.domain.secrets.answers import PLAIN, RequestAnswer, plain_answer
from everbell.stores.answers import FORGET, GET, KEEP, REMEMBERED, WITH_KEY


def keep_answer(sql: apsw.Cursor, answer: RequestAnswer) -> None:
    """See AnswerStore.keep_answer."""
    sql.execute(KEEP.format("?"), astuple(answer))


def get_answer(sql: apsw.Cursor, credential_id: int, route: str, key: str) -> RequestAnswer | None:
    """See AnswerStore.get_answer."""
    row = sql.execute(GET.format("?"), (credential_id, route, key)).fetchone()
    return None if row is None else RequestAnswer(*row)


def answers_with_key(sql: apsw.Cursor, key_id: str) -> list[RequestAnswer]:
    """See AnswerStore.answers_with_key."""
    if key_id == PLAIN:
        return [plain_answer(*row) for row in sql.execute(REMEMBERED)]
    return [RequestAnswer(*row) for row in sql.execute(WITH_KEY.format("?"), (key_id,))]


def reseal_answers(sql: apsw.Cursor, answers: Sequence[RequestAnswer]) -> None:
    """See AnswerStore.reseal_answers."""
    for answer in answers:
        keep_answer(sql, answer)
        sql.execute(FORGET.format("?"), (answer.topic, answer.key))
