"""Makes a form of Django's admin act only once (``usecases.sent_forms``).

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
from everbell.usecases import sent_forms
lazy from everbell.usecases import idempotency
lazy from everbell.usecases.context import LOCAL
lazy from everbell.usecases.idempotency import Plan


class Outcome(sent_forms.Outcome, frozen=True, kw_only=True):
    """With the question that the request has met, and its messages."""

    confirmation: Confirmation | None = None
    messages: tuple[tuple[int, str], ...] = ()
    """The level and the text of each message."""


def claim(request: HttpRequest) -> Plan | Outcome:
    """Return the plan for ``record`` if a form may act, or else what it has already done.

    Raises LimitError, and as ``connect`` does.
    """
    sent = (request.get_full_path(), list(request.POST.lists()))
    return asyncio.run(_claim(hashlib.sha256(msgspec.json.encode(sent)).hexdigest()))


async def _claim(digest: str) -> Plan | Outcome:
    async with services() as opened:
        return await sent_forms.claim(opened, LOCAL, "admin form", digest, Outcome)


def record(plan: Plan, outcome: Outcome) -> None:
    """Store the outcome of a claimed form for its repetitions."""
    with suppress(StoreError, LimitError):  # the change is stored, so its response must arrive
        asyncio.run(_record(plan, outcome))


async def _record(plan: Plan, outcome: Outcome) -> None:
    async with services() as opened:
        await idempotency.record(opened, plan, msgspec.json.encode(outcome))
