"""Loads a Celery application as beat does, and finds out whether its schedule is complete.

Applications add entries in handlers of two signals. Celery only logs a handler's error, and never
calls a handler that is connected after its signal. Both would look like removed entries.
"""

import contextlib
import copy
import importlib
import logging
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, NamedTuple

lazy from celery import Celery, _state
lazy from celery.beat import Scheduler
lazy from celery.signals import beat_init

from everbell.integrations.celery.sending import BAD_URL, has_bad_url
from everbell.integrations.declare import function_name
from everbell.integrations.problems import Problem

_SIGNALS = ("on_after_configure", "on_after_finalize")
_INCOMPLETE = "so Celery's schedule may be incomplete, and no job is disabled"
_TRIED_AGAIN = "a node tries again twice a minute; after a change of the code, restart the node"


class BeatSchedule(NamedTuple):
    """The entries of an application by name, as its code wrote them."""

    celery: Any
    """None = it can't be loaded."""
    entries: dict[str, Any]
    problems: list[Problem]
    """Why entries may be missing."""
    failed_calls: tuple[Callable[[], object], ...] = ()
    """The calls of handlers that have raised an error."""

    @property
    def has_failed(self) -> bool:
        """Whether loading or a handler has raised an error, which another try may not raise."""
        return self.celery is None or bool(self.failed_calls)


def read_schedule(load: Callable[[], Any], source: str) -> BeatSchedule:
    """Return the schedule of the application that ``load`` returns, which ``source`` names.

    This runs the application's code, which may block or use its database.
    """
    try:
        return _read(load())
    except (Exception, SystemExit) as error:  # noqa: BLE001  (the application's own code)
        return BeatSchedule(None, {}, [_failure(source, error)])


def read_again(failed: BeatSchedule, load: Callable[[], Any], source: str) -> BeatSchedule:
    """Return the schedule after another try of what has failed. This may block."""
    importlib.invalidate_caches()  # a missing module may have arrived since the last try
    try:
        for call in failed.failed_calls:  # Celery sends each of its signals only once
            call()
    except Exception, SystemExit:  # noqa: BLE001  (the application's own code)
        return failed
    return read_schedule(load, source)


def _read(celery: Any) -> BeatSchedule:
    if not isinstance(celery, Celery):
        raise TypeError(f"{celery!r:.100} is not a Celery application")
    celery.set_current()  # each thread has its own, and handlers reach shared tasks through it
    _offer_as_default(celery)
    responses: dict[str, dict[Any, object]] = {name: {} for name in _SIGNALS}
    with contextlib.ExitStack() as watching:
        watching.enter_context(loggers_kept())
        for name in _SIGNALS:
            watching.enter_context(_recorded(getattr(celery, name), responses[name]))
        celery.loader.import_default_modules()
        celery.finalize()
        entries = dict(celery.conf.beat_schedule)

    problems: list[Problem] = []
    failed_calls: list[Callable[[], object]] = []
    for name in _SIGNALS:
        problems += _handler_problems(celery, name, responses[name], failed_calls.append)
    # Beat also schedules its clean-up without a result backend, where it does nothing.
    if celery.conf.result_backend:
        scheduler = Scheduler(celery, lazy=True)
        scheduler.install_default_entries(entries)
        entries |= scheduler.schedule
    return BeatSchedule(celery, entries, problems, tuple(failed_calls))


def beat_init_handlers() -> list[str]:
    """Return the names of the functions that beat calls when it starts."""
    handlers = beat_init._live_receivers(None)  # noqa: SLF001 - Celery has no public list
    return [function_name(handler).replace(":", ".") for handler in handlers]


def _offer_as_default(celery: Any) -> None:
    """Make it the application of threads that have none, unless the program has a default."""
    default = _state.default_app
    if default is None or default.main == "default":  # Celery's own, without any settings
        celery.set_default()


@contextlib.contextmanager
def loggers_kept() -> Iterator[None]:
    """Keep the loggers that exist by now. Celery sets Django up again, which can disable them."""
    loggers = list(logging.root.manager.loggerDict.values())
    enabled = [log for log in loggers if isinstance(log, logging.Logger) and not log.disabled]
    try:
        yield
    finally:
        for log in enabled:
            log.disabled = False


@contextlib.contextmanager
def _recorded(signal: Any, responses: dict[Any, object]) -> Iterator[None]:
    """Record what each handler of a signal returns or raises in the block."""
    send = signal.send

    def send_and_record(*args: Any, **kwargs: Any) -> Any:
        pairs = send(*args, **kwargs)
        responses.update(pairs)
        return pairs

    signal.send = send_and_record
    try:
        yield
    finally:
        signal.send = send


def _handler_problems(
    celery: Any,
    name: str,
    responses: dict[Any, object],
    on_failed: Callable[[Callable[[], object]], None],
) -> Iterator[Problem]:
    """Yield a problem for each handler that has failed, or whose entries are missing."""
    signal = getattr(celery, name)
    for handler in signal._live_receivers(celery):  # noqa: SLF001 - Celery has no public list
        source = f"the handler {function_name(handler).replace(':', '.')}"
        extra = {"source": celery.conf} if signal is celery.on_after_configure else {}
        call = partial(handler, signal=signal, sender=celery, **extra)
        if handler in responses:
            response = responses[handler]
            if isinstance(response, Exception):
                on_failed(call)
                yield _failure(source, response)
            continue
        # We didn't see this handler run. Either its signal was sent before we began to record, or
        # it was connected too late and never ran. Call it, and see whether it adds missing entries.
        try:
            missing = _missing_entries(celery, call)
        except Exception as error:  # noqa: BLE001  (the application's own code)
            on_failed(call)
            yield _failure(source, error)
            continue
        if missing:
            cause = f"it was connected after {name}, or failed then, and didn't add {missing[0]!r}"
            hint = "connect it in the module that creates the application, and restart the node"
            yield Problem(source=source, message=f"{cause}, {_INCOMPLETE}", hint=hint)


def _missing_entries(celery: Any, call_handler: Callable[[], object]) -> list[str]:
    """Call a handler with a copy of the schedule, and return the names that it adds."""
    schedule = celery.conf.beat_schedule
    before = dict(schedule)
    # Put the copies into the existing dict. Assigning a new dict wouldn't work under Django, where
    # a prefixed setting such as CELERY_BEAT_SCHEDULE takes precedence over it.
    schedule.update({name: copy.copy(entry) for name, entry in before.items()})
    # Silence Celery, which would warn of each unnamed entry that the handler adds a second time.
    celery_log = logging.getLogger("celery.app.base")
    was_disabled = celery_log.disabled
    celery_log.disabled = True
    try:
        call_handler()
        return sorted(celery.conf.beat_schedule.keys() - before.keys())
    finally:
        celery_log.disabled = was_disabled
        schedule.clear()
        schedule.update(before)
        celery.conf.beat_schedule = schedule


def _failure(source: str, error: BaseException) -> Problem:
    cause = BAD_URL if has_bad_url(error) else f"{type(error).__name__}: {error}"
    return Problem(source=source, message=f"{cause}, {_INCOMPLETE}", hint=_TRIED_AGAIN)
