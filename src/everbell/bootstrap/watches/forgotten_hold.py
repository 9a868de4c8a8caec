"""Reports a global hold without an end when it is a day old, and later its release.

A hold outlasts processes, so the database records which addresses were notified.
"""

import asyncio
import hmac
import json
from collections.abc import Awaitable, Callable, Iterable

from everbell.domain import meta_keys
from everbell.domain.holds import Hold
from everbell.domain.secrets.secrets import derive_cluster_secret
from everbell.domain.times import DAY_US, iso
from everbell.executors.notify.message import Message, NodeNews
from everbell.usecases.context import Services

FORGOTTEN_US = DAY_US
"""Maintenance rarely takes longer, and by then each daily job has lost a run."""

Send = Callable[[str, Message, int], Awaitable[bool]]
"""Takes an address, a message and the time that identifies it. False = try again later."""

# A pager identifies an incident by the name of the node that has the problem. We use "all" instead
# of a real name, so that any node can resolve the incident.
_NEWS = NodeNews(name="all", problem="forgotten_hold", is_over=False)
_RELEASED = Message(
    "Everbell's global hold was released",
    commands=[("More", "everbell status")],
    node=_NEWS._replace(is_over=True),
)


async def report_forgotten_hold(services: Services, addresses: Iterable[str], send: Send) -> None:
    """Send each address the message that it still lacks, if any. Raises StoreError."""
    store = services.store
    hold = next((hold for hold in await store.list_holds() if hold.scope == "all"), None)
    # For the digest of each notified address: the `created_us` of the hold that it heard about.
    stored: dict[str, int] = json.loads(
        await store.read_current_meta(meta_keys.HOLD_REPORTS) or "{}"
    )
    reported = dict(stored)
    key = derive_cluster_secret(services.secret_key, "hold reports")

    async def notify(address: str) -> None:
        # An address can contain a password.
        digest = hmac.new(key, address.encode(), "sha256").hexdigest()
        # A message's time comes from its hold, so that a repeat after a crash has the same id.
        # The release's message takes that of the reminder plus 1, so that their ids differ.
        if digest in reported:
            is_released = hold is None or hold.created_us != reported[digest]
            if is_released and await send(address, _RELEASED, reported[digest] + FORGOTTEN_US + 1):
                del reported[digest]
        elif hold is not None and hold.until_us is None:
            due_us = hold.created_us + FORGOTTEN_US
            if due_us <= services.clock.now_us() and await send(address, _about(hold), due_us):
                reported[digest] = hold.created_us

    await asyncio.gather(*map(notify, addresses))
    if reported != stored:
        await store.overwrite_meta(meta_keys.HOLD_REPORTS, json.dumps(reported))


def _about(hold: Hold) -> Message:
    facts = [
        ("Since", iso(hold.created_us)),
        ("By", hold.who),
        ("Reason", hold.reason),
        ("Effect", "no job starts until you release the hold"),
    ]
    return Message(
        "Everbell has held all jobs for more than a day",
        [(name, text) for name, text in facts if text],
        commands=[
            ("Release, and catch up as after an outage", f"everbell hold release {hold.id}"),
            ("Or skip the missed runs", f"everbell hold release {hold.id} --missed skip"),
        ],
        node=_NEWS,
    )
