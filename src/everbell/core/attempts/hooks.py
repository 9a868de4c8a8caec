"""Hooks: generators of the application that wrap each call of a job's function or check.

An application declares a hook with ``@app.around``. The hook runs up to its one ``yield``, then the
function is called, and then the hook continues with the function's result or error. The Python
executor calls ``wrapped`` to put a function inside its hooks.

A job with ``mode="subprocess"`` runs in a child process. That process receives only the names of
the hooks, and finds them in its own ``DECLARED`` after it has imported the application.
"""

import contextlib
import inspect
from collections.abc import Generator, Sequence
from typing import Any, cast

from msgspec.structs import replace

from everbell.core.attempts.functions import Function, Hook, actual_error, context
from everbell.domain.errors import ValidationError

DECLARED: dict[str, Hook] = {}
"""The hooks of this process by name, so that the child process of a run can find them."""
_NAMES: dict[Hook, str] = {}


def check(hook: Hook) -> None:
    """Raise ValidationError unless the hook is a synchronous generator function."""
    if not inspect.isgeneratorfunction(hook):
        raise ValidationError(
            f"the hook {getattr(hook, '__name__', hook)} is not a generator function",
            hint="write it with `def` and one `yield`, also for async jobs",
        )


def declare(name: str, hook: Hook) -> Hook:
    """Note a hook under its ``module:name``, and return it."""
    while name in DECLARED:  # one factory has made several
        name += "'"
    DECLARED[name] = hook
    _NAMES[hook] = name
    return hook


def names_of(hooks: Sequence[Hook]) -> list[str]:
    """Return the names of hooks in ``DECLARED``."""
    return [_NAMES[hook] for hook in hooks]


def wrapped(function: Function, hooks: Sequence[Hook]) -> Function:
    """Return a function that runs inside the hooks. The first hook is the outermost."""
    for hook in reversed(hooks):
        function = _inside(hook, function)
    return function


def _inside(hook: Hook, function: Function) -> Function:
    def call(*args: Any, **kwargs: Any) -> Any:
        with _Around(hook) as around:
            around.result = function.call(*args, **kwargs)
        return around.result

    async def call_async(*args: Any, **kwargs: Any) -> Any:
        with _Around(hook) as around:
            around.result = await function.call(*args, **kwargs)
        return around.result

    return replace(function, call=call_async if function.is_async else call)


class _Around:
    """Like ``contextmanager``, but ``yield`` returns the result, and no error can be swallowed."""

    def __init__(self, hook: Hook) -> None:
        self._hook = hook
        self._generator = cast("Generator[None, Any]", hook(context()))
        self.result: Any = None

    def __enter__(self) -> _Around:
        """Run the hook up to its ``yield``."""
        for _ in self._generator:
            return self
        raise self._misuse()  # the hook has ended without a `yield`

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        """Resume the hook at its ``yield``, with the function's result or error.

        Normally the hook then ends, which raises the StopIteration that is suppressed here. The
        function's error continues to the caller even if the hook catches it, unless the hook
        raises another error.
        """
        if error is not None:
            error = actual_error(error)
        trace = None if error is None else error.__traceback__
        try:
            with contextlib.closing(self._generator), contextlib.suppress(StopIteration):
                if error is None:
                    self._generator.send(self.result)
                else:
                    self._generator.throw(error)
                raise self._misuse()  # only reached if the hook yields a second time
        except BaseException as raised:
            if raised is not error:
                raise
        finally:
            if error is not None:
                error.__traceback__ = trace  # without the frames of the hook

    def _misuse(self) -> RuntimeError:
        return RuntimeError(f"the hook {_NAMES[self._hook]} must yield exactly once")
