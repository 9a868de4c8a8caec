"""All that Everbell knows about web servers: which of their processes should be nodes.

``background`` asks ``this_process`` for the role of the process that calls ``start_background``. A
server imports the application in its master, in its workers, or in both. The modules on the call
stack show which process this is.

The master is the process that starts the workers, and the workers handle requests. A helper is a
process that must run no jobs, such as a child of ``multiprocessing`` or a short Flask command.
"""

import contextlib
import importlib
import multiprocessing
import os
import signal
import sys
import threading
from collections.abc import Callable
from typing import Any, Literal, NamedTuple

from everbell.core.forks import child_kind, modules_on_stack
from everbell.core.libraries import loaded_module

FORCE = "to run jobs here, call start_background(force=True)"
RELOADER = "it only restarts Flask when the code changes, and its child runs them"
"""Why Flask's reloader runs no jobs; "them" is the jobs.

``background.py`` logs this text after "NAME runs no jobs in process PID: ".
"""
_SPAWNING_SERVERS = {"granian", "hypercorn", "uvicorn"}
"""Their workers are processes of ``multiprocessing``."""
_FLASK_COMMANDS = {"db", "routes", "shell"}
"""They end soon. An application's own command may be meant to run jobs."""

Start = Callable[[], None]


class Process(NamedTuple):
    """What a process is. An ``unknown`` one is a node, unless it forks at once, as masters do.

    For a ``helper``, ``why`` explains why it runs no jobs, and how to change that. For a
    ``master``, ``in_workers`` makes each of its workers call a function.
    """

    role: Literal["worker", "master", "helper", "unknown"]
    why: str = ""
    in_workers: Callable[[Start], None] = lambda _: None


def this_process(*, force: bool) -> Process:
    """Return the role of the calling process. ``force``: the program says that it is a worker."""
    uwsgi = _uwsgi()
    # These can't run a node's thread at all, so even `force` doesn't help.
    eventlet = loaded_module("eventlet.patcher")
    if eventlet is not None and eventlet.is_monkey_patched("thread"):
        return Process("helper", "eventlet is not supported; use `--worker-class gevent`")
    if uwsgi is not None and not uwsgi.has_threads:
        return Process("helper", "uWSGI has disabled threads; add `enable-threads = true`")

    callers = modules_on_stack(sys._getframe())  # noqa: SLF001
    if force or "gunicorn.workers.base" in callers:
        return Process("worker")
    if "gunicorn.arbiter" in callers:
        return _gunicorn_master()
    if uwsgi is not None:
        is_forked = uwsgi.worker_id() or uwsgi.mule_id()  # a mule is uWSGI's background process
        return Process("worker") if is_forked else Process("master", in_workers=_after_uwsgi_fork)
    is_starting = "multiprocessing.spawn" in callers or "multiprocessing.forkserver" in callers
    if multiprocessing.parent_process() is not None or is_starting:
        packages = {name.partition(".")[0] for name in callers}
        if packages & _SPAWNING_SERVERS:
            return Process("worker")
        return Process("helper", f"it is a child process of multiprocessing; {FORCE}")
    is_short_command = "run" not in sys.argv and not _FLASK_COMMANDS.isdisjoint(sys.argv)
    if "flask.cli" in callers and is_short_command:
        return Process("helper", f"it is a command of Flask; {FORCE}")
    return Process("unknown")


def is_flask_reloader() -> bool:
    """Return whether this process has become Flask's reloader, which keeps the old code."""
    if "werkzeug._reloader" not in sys.modules or "WERKZEUG_RUN_MAIN" in os.environ:
        return False
    frames = sys._current_frames()  # noqa: SLF001
    main_frame = frames.get(threading.main_thread().ident or 0)
    return "werkzeug._reloader" in modules_on_stack(main_frame)


def forks_helper() -> bool:
    """Return, during a fork, whether the child is a program or a pool's process, not a worker."""
    callers = modules_on_stack(sys._getframe())  # noqa: SLF001
    return child_kind() == "program" or "multiprocessing.process" in callers


def calls_hook_before_fork() -> bool:
    """Return whether Python's hook runs before this process forks. uWSGI forks in C instead."""
    return _uwsgi() is None


def patches_after_fork() -> bool:
    """Return whether gevent may patch the standard library in the workers, but hasn't here."""
    monkey = loaded_module("gevent.monkey")
    if monkey is not None and monkey.is_module_patched("socket"):
        return False
    options = getattr(_uwsgi(), "opt", {})
    # gunicorn imports the class of its workers, and with it gevent, before the application.
    return loaded_module("gevent") is not None or any("gevent" in name for name in options)


def at_exit(stop: Callable[[], None]) -> None:
    """Call ``stop`` when a server ends this worker without waiting for Python's threads."""
    uwsgi = _uwsgi()
    if uwsgi is not None:
        _extend_hook(uwsgi, "atexit", stop)


def block_reload_signal() -> None:
    """Keep uWSGI's signal for a reload away from this thread, and from the threads that it starts.

    With the option ``threads``, uWSGI's handler crashes the worker if it runs in a thread that
    uWSGI didn't start.
    """
    has_request_threads = "threads" in getattr(_uwsgi(), "opt", {})
    # Under gevent, a thread can be a greenlet of the main thread, which must receive the signal.
    if has_request_threads and threading.get_native_id() != os.getpid():
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP})


def _gunicorn_master() -> Process:
    worker = importlib.import_module("gunicorn.workers.base").Worker
    if not hasattr(worker, "load_wsgi"):
        line = "def post_worker_init(worker): app.start_background(force=True)"
        return Process("helper", f"it is gunicorn's master; add `{line}` to gunicorn.conf.py")
    # Start the node after the worker's `load_wsgi`. Two alternatives don't work:
    # - Starting at the fork is too early, because gevent hasn't patched the worker yet.
    # - A hook that we add to gunicorn's settings is lost at SIGHUP.
    return Process("master", in_workers=lambda start: _extend_hook(worker, "load_wsgi", start))


def _after_uwsgi_fork(start: Start) -> None:
    uwsgi = _uwsgi()
    _import_uwsgi_decorators(uwsgi)

    def start_in_worker() -> None:
        if uwsgi.worker_id():
            start()

    _extend_hook(uwsgi, "post_fork_hook", start_in_worker)


def _import_uwsgi_decorators(uwsgi: Any) -> None:
    """Import ``uwsgidecorators`` now if that is safe, so a later import can't remove our hook.

    The first import of that module overwrites three hooks of uWSGI, including ``post_fork_hook``.
    """
    if not uwsgi.masterpid():
        return  # the import fails without a master process
    overwritten_hooks = ("post_fork_hook", "spooler", "mule_msg_hook")
    if any(name in vars(uwsgi) for name in overwritten_hooks):
        return  # it is imported already, or it would overwrite a hook of the application
    with contextlib.suppress(ImportError):
        importlib.import_module("uwsgidecorators")


def _uwsgi() -> Any:
    """Return the module that uWSGI provides in its processes; None under any other server."""
    module = loaded_module("uwsgi")
    return module if hasattr(module, "worker_id") else None


def _extend_hook(owner: Any, name: str, after: Callable[[], None]) -> None:
    """Replace the hook ``owner.name`` with one that calls the earlier hook, and then ``after``."""
    earlier_hook = getattr(owner, name, lambda: None)

    def both(*args: Any) -> Any:
        result = earlier_hook(*args)
        after()
        return result

    setattr(owner, name, both)
