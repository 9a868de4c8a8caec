"""Makes a form act only once, however often it is sent, and to whichever process.

The dashboard and Django's admin each derive a digest from a form and the page that it was on. That
is an idempotency key: a repetition changes nothing, and gets the outcome of the first request.
"""

import msgspec

from everbell.domain.errors import ConflictError, LimitError

# Django's admin imports this module in each process of a project.
lazy from everbell.usecases import idempotency
lazy from everbell.usecases.context import Actor, Services

WAIT_S = 10.0
"""How long a repetition waits for the first request to end."""
POLL_S = 0.1
MAX_REFUSALS = 20
"""How often the same form is tried again after it has changed nothing."""


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """How a request has ended. By default, it may have acted, and has no page to return to."""

    location: str = ""
    is_unchanged: bool = False
    """It ended with an error, a question or a preview, so the same form may be tried again."""


async def claim[T: Outcome](
    services: Services, actor: Actor, route: str, digest: str, kind: type[T]
) -> idempotency.Plan | T:
    """Return the plan under which to record the outcome if a form may act, or else what it did.

    Raises LimitError.
    """
    # A request that has changed nothing passes the turn to the next key.
    for turn in range(MAX_REFUSALS):
        request = idempotency.KeyedRequest(route, f"{digest} {turn}")
        plan = await idempotency.plan(services, actor, request, b"", 0)
        if not plan.replayed:
            return plan
        earlier = await _outcome(services, plan, kind)
        if not earlier.is_unchanged:
            return earlier
    raise LimitError("this form was sent too often", hint="open its page again")


async def _outcome[T: Outcome](services: Services, plan: idempotency.Plan, kind: type[T]) -> T:
    """Return how an earlier request has ended, and wait for that if it is still running."""
    for _ in range(int(WAIT_S / POLL_S)):
        if stored := await idempotency.answered(services, plan):
            return msgspec.json.decode(stored, type=kind)
        await services.clock.sleep(POLL_S)
    return kind()


def already_sent() -> ConflictError:
    """Return the error for a repetition whose first request has left no page to return to."""
    return ConflictError(
        "this form was already sent, so nothing was done this time",
        hint="check whether the change was made; to make it again, open the form again",
    )
