"""Event loops and threads inside another program, which gevent may have patched."""

import asyncio
import contextlib
import importlib
import selectors
import sys
import weakref
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator
from typing import Any, NamedTuple

lazy import uvloop

from everbell.core.libraries import loaded_module


class _AsyncState(NamedTuple):
    """What Python stores for each thread about the code that awaits. Greenlets share a thread."""

    loop: asyncio.AbstractEventLoop | None = None
    task: asyncio.Task[Any] | None = None
    on_generator_started: Callable[[AsyncGenerator[Any, Any]], None] | None = None
    on_generator_dropped: Callable[[AsyncGenerator[Any, Any]], None] | None = None


_hidden_states: dict[object, _AsyncState] = {}
"""For each greenlet with its own loop, the state that the thread doesn't have at the moment. While
that greenlet waits, this is its own state. While it runs, this is the state of the others."""
_traced_hubs: weakref.WeakSet[Any] = weakref.WeakSet()


def run_in_new_loop[T](main: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine on uvloop or, under gevent, on a loop that lets other greenlets run."""
    monkey = loaded_module("gevent.monkey")
    if monkey is None or not monkey.is_module_patched("threading"):
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            # Avoid `runner.run`: it replaces the SIGINT handler, with which uWSGI stops workers.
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
    """Hide the loop that the block runs from other greenlets, and their loops from the block.

    The running loop belongs to the thread, so Django would take every view for async code.
    So each switch to or from this greenlet swaps the thread's asyncio state with the hidden one.
    """
    greenlet = sys.modules["greenlet"]
    hub = sys.modules["gevent"].get_hub()
    if hub not in _traced_hubs:  # each real thread has a hub, and a tracer
        _traced_hubs.add(hub)
        earlier_tracer = greenlet.gettrace()

        def on_switch(event: str, origin_and_target: tuple[object, object]) -> None:
            for side in origin_and_target:
                _swap_state(side)
            if earlier_tracer is not None:
                earlier_tracer(event, origin_and_target)

        greenlet.settrace(on_switch)
    current = greenlet.getcurrent()
    _hidden_states[current] = _AsyncState()
    _swap_state(current)
    try:
        yield
    finally:
        _swap_state(current)
        del _hidden_states[current]


def _swap_state(owner: object) -> None:
    if owner in _hidden_states:
        hidden = _hidden_states[owner]
        _hidden_states[owner] = _take_state()
        _restore_state(hidden)


def _take_state() -> _AsyncState:
    """Return the state of this thread, and leave its current task."""
    # asyncio exports the functions with an underscore for the authors of event loops.
    loop = asyncio._get_running_loop()  # noqa: SLF001
    task = None if loop is None else asyncio.current_task(loop)
    if loop is not None and task is not None:
        # Since Python 3.14, no loop of this thread can run a task while another task is current.
        asyncio._leave_task(loop, task)  # noqa: SLF001
    # Through these hooks, a loop adopts async generators. It closes them when it ends.
    hooks = sys.get_asyncgen_hooks()
    return _AsyncState(loop, task, hooks.firstiter, hooks.finalizer)


def _restore_state(state: _AsyncState) -> None:
    asyncio._set_running_loop(state.loop)  # noqa: SLF001
    if state.loop is not None and state.task is not None:
        asyncio._enter_task(state.loop, state.task)  # noqa: SLF001
    sys.set_asyncgen_hooks(state.on_generator_started, state.on_generator_dropped)
