"""The decorators for functions that are jobs, and for hooks around them."""

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple, overload

from everbell.core.attempts.routes import importing_module
lazy from everbell.core.attempts import hooks
lazy from everbell.core.attempts.functions import Context, Hook
lazy from everbell.django.connections import fresh_connections
lazy from everbell.domain.schedule.builder import When
lazy from everbell.integrations.declare import ScheduleLike, function_name


class Declared(NamedTuple):
    """A function that was declared as a job, and the arguments of the decorator.

    ``module``: the one whose import has declared it; "" = none has.
    """

    function: Any
    schedule: Any
    options: dict[str, Any]
    module: str = ""


DECLARED: list[Declared] = []
"""Filled while the modules ``schedules`` and ``tasks`` of all applications are imported."""
HOOKS: list[Hook] = []


@overload
def scheduled[F](schedule: ScheduleLike = None, /, **options: Any) -> Callable[[F], F]: ...


@overload
def scheduled[F](schedule: F, /) -> F: ...


def scheduled(schedule: Any = None, /, **options: Any) -> Any:
    """Run the decorated function, or task of ``django.tasks``, on a schedule.

    It stays an ordinary function or task. ``schedule`` and ``options`` are those of
    ``everbell.Everbell.add``; ``mode="subprocess"`` runs the function in its own process.
    """
    # Schedules can be called too, even unfinished ones such as `every`.
    is_function = callable(schedule) and type(schedule).__module__ != When.__module__
    if is_function or hasattr(schedule, "enqueue"):  # without parentheses
        return scheduled(**options)(schedule)

    def declare[F](function: F) -> F:
        DECLARED.append(Declared(function, schedule, options, importing_module()))
        return function

    return declare


def around[H: "Hook"](hook: H) -> H:
    """Run each job, task and check inside the decorated generator; see ``Everbell.around``."""

    def with_connections(run: Context) -> Iterator[None]:
        with fresh_connections():
            yield from hook(run)

    hooks.check(hook)
    HOOKS.append(hooks.declare(function_name(hook), with_connections))
    return hook
