"""Event loops and threads inside another program, which gevent may have patched."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import selectors
import sys
import weakref
from collections.abc import Coroutine, Iterator
from typing import Any, TypeVar

from everbell.core.libraries import loaded_module

T = TypeVar("T")

_hidden_loops: dict[object, asyncio.AbstractEventLoop | None] = {}
"""For each greenlet with its own loop: that loop while it waits, else the loop of the others."""
_traced_hubs: weakref.WeakSet[Any] = weakref.WeakSet()


def run_in_new_loop(main: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine on uvloop or, under gevent, on a loop that lets other greenlets run."""
    monkey = loaded_module("gevent.monkey")
    if monkey is None or not monkey.is_module_patched("threading"):
        import uvloop

        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            # `runner.run` replaces the handler of SIGINT, with which uWSGI stops its workers.
            return runner.get_loop().run_until_complete(main)
    with _private_loop(), asyncio.Runner(loop_factory=_cooperative_loop) as runner:
        return runner.get_loop().run_until_complete(main)


def unpatched(module: str, name: str) -> Any:
    """Return a function of the standard library as it is without gevent."""
    if (monkey := loaded_module("gevent.monkey")) is not None:
        return monkey.get_original(module, name)
    return getattr(importlib.import_module(module), name)


def _cooperative_loop() -> asyncio.AbstractEventLoop:
    selector: selectors.BaseSelector = importlib.import_module("gevent.selectors").GeventSelector()
    return asyncio.SelectorEventLoop(selector)


@contextlib.contextmanager
def _private_loop() -> Iterator[None]:
    """Hide the loop that the block runs from other greenlets.

    The running loop belongs to the thread, so Django would take every view for async code.
    """
    greenlet, hub = sys.modules["greenlet"], sys.modules["gevent"].get_hub()
    if hub not in _traced_hubs:  # each real thread has a hub, and a tracer
        _traced_hubs.add(hub)
        earlier = greenlet.gettrace()

        def on_switch(event: str, origin_and_target: tuple[object, object]) -> None:
            for side in origin_and_target:
                _swap_loop(side)
            if earlier is not None:
                earlier(event, origin_and_target)

        greenlet.settrace(on_switch)
    current = greenlet.getcurrent()
    _hidden_loops[current] = None
    _swap_loop(current)
    try:
        yield
    finally:
        _swap_loop(current)
        del _hidden_loops[current]


def _swap_loop(owner: object) -> None:
    if owner in _hidden_loops:
        # asyncio exports these two for the authors of event loops.
        hidden = _hidden_loops[owner]
        _hidden_loops[owner] = asyncio._get_running_loop()  # noqa: SLF001
        asyncio._set_running_loop(hidden)  # noqa: SLF001
