"""Makes a form of Django's admin act only once, however often it is sent, and to whichever process.

Django masks its CSRF token differently on each page. Together with the form's address and fields,
it is an idempotency key. A repetition changes nothing, and gets the outcome of the first request.
"""

import asyncio
import hashlib
from contextlib import suppress

import msgspec
from django.http import HttpRequest

from everbell.django.client import services
from everbell.django.confirmations import Confirmation
from everbell.domain.errors import LimitError, StoreError
from everbell.domain.record import Record
lazy from everbell.usecases import idempotency
lazy from everbell.usecases.context import LOCAL, Services
lazy from everbell.usecases.idempotency import Plan

WAIT_S = 10.0
"""How long a repetition waits for the first request to end."""
POLL_S = 0.1
MAX_REFUSALS = 20
"""How often the same form is tried again after it has changed nothing."""


class Outcome(Record, frozen=True):
    """How a request has ended. By default, it may have acted, and has no page to return to."""

    location: str = ""
    confirmation: Confirmation | None = None
    messages: tuple[tuple[int, str], ...] = ()
    """The level and the text of each message."""
    is_unchanged: bool = False


def claim(request: HttpRequest) -> Plan | Outcome:
    """Return the plan for ``record`` if a form may act, or else what it has already done.

    Raises LimitError, and as ``connect`` does.
    """
    sent = (request.get_full_path(), list(request.POST.lists()))
    return asyncio.run(_claim(hashlib.sha256(msgspec.json.encode(sent)).hexdigest()))


async def _claim(digest: str) -> Plan | Outcome:
    async with services() as opened:
        # A request that has changed nothing passes the turn to the next key.
        for turn in range(MAX_REFUSALS):
            keyed = idempotency.KeyedRequest("admin form", f"{digest} {turn}")
            plan = await idempotency.plan(opened, LOCAL, keyed, b"", 0)
            if not plan.replayed:
                return plan
            earlier = await _outcome(opened, plan)
            if not earlier.is_unchanged:
                return earlier
    raise LimitError("this form was sent too often", hint="open its page again")


async def _outcome(opened: Services, plan: Plan) -> Outcome:
    """Return how an earlier request has ended, and wait for that if it is still running."""
    for _ in range(int(WAIT_S / POLL_S)):
        if stored := await idempotency.answered(opened, plan):
            return msgspec.json.decode(stored, type=Outcome)
        await opened.clock.sleep(POLL_S)
    return Outcome()


def record(plan: Plan, outcome: Outcome) -> None:
    """Store the outcome of a claimed form for its repetitions."""
    with suppress(StoreError, LimitError):  # the change is stored, so its response must arrive
        asyncio.run(_record(plan, outcome))


async def _record(plan: Plan, outcome: Outcome) -> None:
    async with services() as opened:
        await idempotency.record(opened, plan, msgspec.json.encode(outcome))
