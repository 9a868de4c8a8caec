"""Decides whether a text of a request costs more than it may."""

from collections.abc import Callable, Sequence
from functools import cache
from typing import NamedTuple

from support.costs.cpu import loop_s
from support.long_texts.site import MAX_BODY, SETTINGS, Cost, Hangs, Request, Site
from support.long_texts.syntax import Filling

NOTICEABLE_S = 0.05
"""Below this CPU time, the growth doesn't matter, and can't be measured."""
MAX_GROWTH = 20
"""How many times the CPU time ten times the input may cost."""
MAX_EVENT_LOOP = 50
"""How long a request may occupy the event loop, in loops of ``support.costs.cpu``: about 150 ms."""
HUGE = 1_000_000
"""A longer text may occupy the event loop twice as long. Scanning 8 MB for secrets takes 40 loops
on an idle machine, which would leave no margin on a busy one."""
BATCH_SHARE = 50
"""So many jobs of a batch count as one request. The event loop serves others between their queries,
whose switches of threads cost twice as much on a busy machine."""
MEASUREMENTS = 3
"""Only the cheapest of these counts, because a garbage collection can hit any request."""
SMALLEST = 50


class Input(NamedTuple):
    """A text in a request. ``field`` is its name, and ``place`` says where it is.

    ``limit`` is its maximum length, or that of the request if the product's tables give none.
    ``requests`` returns a request with the text, and then any that show what it has stored.
    """

    place: str
    field: str
    limit: int
    requests: Callable[[Filling, int], Sequence[Request]]


def sizes(limit: int, largest: int) -> list[int]:
    """Return sizes up to a limit, each ten times the one before.

    Smaller sizes matter too: a longer text may be refused by a limit that no table has.
    """
    descending = [limit]
    while descending[-1] // 10 >= SMALLEST:
        descending.append(descending[-1] // 10)
    return [size for size in reversed(descending) if size <= largest]


async def problem_of(site: Site, text: Input, filling: Filling, largest: int) -> str:
    """Return the first problem with ever longer texts; "" = there is none."""
    for size in sizes(text.limit, largest):
        try:
            problem = await _problem_at(site, text, filling, size)
        except Hangs:
            await site.reset()
            problem = "hangs"
        if problem:
            return f"{text.place}, {size:,} characters of {filling}: {problem}"
    return ""


async def _problem_at(site: Site, text: Input, filling: Filling, size: int) -> str:
    requests = _fitting(text, filling, size)
    request_count = len(requests)
    if "/batch/" in text.place and text.place.endswith("/jobs (many)"):
        request_count += min(size, SETTINGS.api.max_batch) // BATCH_SHARE
    problem = ""
    for _ in range(MEASUREMENTS):
        cost = await site.measure(requests)
        if cost.status == 500:
            return "status 500"
        problem = _blocking(cost, request_count, size)
        if not problem and cost.user_s > NOTICEABLE_S:
            tenth = await site.measure(_fitting(text, filling, size // 10))
            problem = _growth(cost, tenth)
        if not problem:
            break
    return problem


def _fitting(text: Input, filling: Filling, size: int) -> Sequence[Request]:
    """Return the requests for a size; with a shorter text if escapes make the body too large."""
    requests = text.requests(filling, size)
    body_bytes = len(requests[0].body)
    if body_bytes <= MAX_BODY:
        return requests
    return text.requests(filling, int(0.99 * size * MAX_BODY / body_bytes))


@cache
def max_event_loop_s() -> float:
    """Return ``MAX_EVENT_LOOP`` in seconds of this machine."""
    return MAX_EVENT_LOOP * loop_s()


def _blocking(cost: Cost, request_count: int, size: int) -> str:
    allowed_s = request_count * max_event_loop_s()
    if size > HUGE:
        allowed_s *= 2
    if cost.event_loop_s <= allowed_s:
        return ""
    return f"occupies the event loop for {cost.event_loop_s:.2f} s"


def _growth(cost: Cost, tenth: Cost) -> str:
    # A huge text needs fresh memory from the kernel, and a tenth of it doesn't. That can double
    # the growth of linear work, so the kernel's time doesn't count. The tenth keeps its whole time,
    # because the kernel only samples the shares, which is too coarse for a few milliseconds.
    if cost.user_s <= MAX_GROWTH * tenth.cpu_s:
        return ""
    return f"takes {cost.user_s:.2f} s, but a tenth of it only {tenth.cpu_s:.3f} s"
