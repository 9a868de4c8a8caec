"""Responses to requests that have an idempotency key."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import astuple

from everbell.domain.secrets.answers import PLAIN, RequestAnswer, plain_answer
from everbell.stores.answers import FORGET, GET, KEEP, REMEMBERED, WITH_KEY
from everbell.stores.postgres.session import Sql


async def keep_answer(sql: Sql, answer: RequestAnswer) -> None:
    """See AnswerStore.keep_answer."""
    await sql.change(KEEP.format("$"), *astuple(answer))


async def get_answer(sql: Sql, credential_id: int, route: str, key: str) -> RequestAnswer | None:
    """See AnswerStore.get_answer."""
    row = await sql.row(GET.format("$"), credential_id, route, key)
    return None if row is None else RequestAnswer(*row)


async def answers_with_key(sql: Sql, key_id: str) -> list[RequestAnswer]:
    """See AnswerStore.answers_with_key."""
    if key_id == PLAIN:
        return [plain_answer(*row) for row in await sql.rows(REMEMBERED)]
    return [RequestAnswer(*row) for row in await sql.rows(WITH_KEY.format("$"), key_id)]


async def reseal_answers(sql: Sql, answers: Sequence[RequestAnswer]) -> None:
    """See AnswerStore.reseal_answers."""
    for answer in sorted(answers, key=astuple):  # in one order, because all nodes do this at once
        await keep_answer(sql, answer)
        await sql.change(FORGET.format("$"), answer.topic, answer.key)
