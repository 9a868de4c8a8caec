"""Computations of requests: beside the loop, one at a time for each caller, and bounded."""

import asyncio
import threading

import pytest

from everbell.domain.budget import check_budget
from everbell.domain.errors import LimitError
from everbell.usecases import offload
from everbell.usecases.offload import MAX_CPU_S, SLICE_S, RequestThreads


class Processor:
    """Processor time that passes when a test says so."""

    def __init__(self):
        self.used_s = 100.0

    def __call__(self):
        return self.used_s


async def test_a_computation_runs_in_another_thread():
    request = RequestThreads(Processor()).request("a")
    assert await request.run(threading.get_ident) != threading.get_ident()
    with pytest.raises(ZeroDivisionError):
        await request.run(lambda: 1 / 0)


async def test_a_request_that_computes_too_long_is_stopped_between_two_steps():
    processor = Processor()
    threads = RequestThreads(processor)

    def work(steps):
        for step in range(steps):
            check_budget(f"job {step}")
            processor.used_s += MAX_CPU_S / 4
        return steps

    request = threads.request("a")
    assert await request.run(work, 3) == 3
    with pytest.raises(LimitError) as caught:
        await request.run(work, 3)
    assert "job 2" in caught.value.message
    assert "fewer jobs" in caught.value.hint
    # Each request has its own budget, and without one nothing is limited.
    assert await threads.request("a").run(work, 3) == 3
    assert work(100) == 100


async def test_a_caller_with_many_requests_waits_for_its_own_and_others_do_not(monkeypatch):
    monkeypatch.setattr(offload, "MAX_CPU_S", float("inf"))
    processor = Processor()
    threads = RequestThreads(processor)
    going = threading.Event()
    running = []

    def work(name):
        running.append(name)
        while not going.is_set():
            processor.used_s += SLICE_S / 10
            check_budget()

    greedy = [asyncio.create_task(threads.request("a").run(work, "a")) for _ in range(16)]
    while not running:
        await asyncio.sleep(0)
    assert await threads.request("b").run(lambda: "b") == "b"
    assert running == ["a"]
    going.set()
    await asyncio.gather(*greedy)
