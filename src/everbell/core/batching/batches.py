"""Collects the requests of concurrent tasks, and answers many of them with one call."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Hashable, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Any

BATCH_MAX = 500
"""Requests in one call. Their tasks continue in one event loop iteration; keep that short."""


@dataclass(slots=True)
class _Queue[Request, Answer]:
    """The requests of one group, and the task that answers them."""

    waiting: dict[asyncio.Future[Answer], Request] = field(default_factory=dict)
    """The requests that no call has taken yet."""
    callers: int = 0
    worker: asyncio.Task[None] | None = None


class Batches[Request, Answer]:
    """Makes one call at a time for each group, for the requests that came before the call began.

    ``call`` returns an answer for each request, in the same order. A single request doesn't wait
    for others: batches only form while an earlier call is in progress. Nothing is cached.
    """

    def __init__(self, call: Callable[[list[Request]], Awaitable[Sequence[Answer]]]) -> None:
        self._call = call
        self._queues: dict[Hashable, _Queue[Request, Answer]] = {}

    async def ask(self, request: Request, group: Hashable = None) -> Answer:
        """Return the answer of a call that begins after this request, or raise its error."""
        queue = self._queues.get(group)
        if queue is None:
            queue = _Queue()
            self._queues[group] = queue
        answer: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
        queue.waiting[answer] = request
        queue.callers += 1
        if queue.worker is None or queue.worker.done():
            queue.worker = asyncio.create_task(self._answer_all(queue))
        try:
            return await answer
        finally:
            queue.waiting.pop(answer, None)  # it is still there if the caller was cancelled
            queue.callers -= 1
            if not queue.callers:
                del self._queues[group]
                queue.worker.cancel()

    async def _answer_all(self, queue: _Queue[Request, Answer]) -> None:
        while queue.waiting:
            futures = list(islice(queue.waiting, BATCH_MAX))
            requests = [queue.waiting.pop(future) for future in futures]
            try:
                answers = await self._call(requests)
                for future, answer in zip(futures, answers, strict=True):
                    if not future.done():
                        future.set_result(answer)
            except Exception as error:  # noqa: BLE001  (each caller raises it)
                for future in futures:
                    if not future.done():
                        future.set_exception(error)


async def together[Answer](coroutines: Iterable[Coroutine[Any, Any, Answer]]) -> list[Answer]:
    """Run coroutines, ``BATCH_MAX`` at a time, and return their results in the same order.

    The first error cancels the others, and is raised as it is.
    """
    unstarted = iter(coroutines)
    results: list[Answer] = []
    try:
        while batch := list(islice(unstarted, BATCH_MAX)):
            tasks = [asyncio.create_task(coroutine) for coroutine in batch]
            try:
                results += await asyncio.gather(*tasks)
            finally:
                for task in tasks:
                    task.cancel()
    finally:
        for coroutine in unstarted:
            coroutine.close()
    return results
