"""``Everbell``: the jobs of a Python program, and a node that runs inside it."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import sys
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, overload

import msgspec

from everbell.config.loader import Loaded, load_settings
from everbell.config.secrets import Secrets
from everbell.core.attempts.functions import Functions, describe
from everbell.domain.errors import ConflictError, FieldProblem, ValidationError
from everbell.domain.job import PythonAction
from everbell.domain.schedule.builder import When
from everbell.integrations import declare
from everbell.integrations.background import Background
from everbell.integrations.job import AppJob
from everbell.integrations.sync import MayRetire, Report, synchronize
from everbell.shapes.job import Draft, to_draft
from everbell.usecases.context import Actor, Services

if TYPE_CHECKING:
    from everbell.bootstrap.assembly import Program
    from everbell.bootstrap.running import Embedded
    from everbell.integrations.asgi import AsgiApp

log = logging.getLogger(__name__)

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")


class Everbell:
    """The jobs of one program.

    Args:
        name: identifies this program if several use one database; by default the module that
            creates the object.
        project: the project of its jobs; created if it doesn't exist.
        config: a configuration file; by default EVERBELL_CONFIG, or ``everbell.toml`` in the
            working directory.
        database: short for ``settings={"database.url": ...}``.
        settings: settings by their names, such as ``server.port``; they override the file and the
            environment.
        retire: whether to disable stored jobs that are no longer in the code.
        policies: defaults for all jobs, as for ``add``.
    """

    def __init__(
        self,
        name: str = "",
        *,
        project: str = "default",
        config: str | Path | None = None,
        database: str | None = None,
        settings: Mapping[str, Any] | None = None,
        retire: bool = True,
        **policies: Any,
    ) -> None:
        caller = str(sys._getframe(1).f_globals.get("__name__", "app"))  # noqa: SLF001
        self.name = name or declare.module_name(caller)
        self.project = project
        self.actor = Actor(name=f"app:{self.name}", scopes=("admin",))
        self.functions = Functions()
        self.jobs: dict[str, AppJob[..., Any]] = {}
        self.report = Report()
        """The jobs that the last start created, changed and retired."""
        self.failure = ""
        """Why the node has failed; empty if it has not."""
        self._config = Path(config) if config is not None else None
        self.settings: dict[str, Any] = dict(settings or {})
        if database is not None:
            self.settings["database.url"] = database
        self._retire: MayRetire = lambda _name: retire
        self._defaults = policies
        self._node: Embedded | None = None
        self._services: Services | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._background = Background(self)

    # --- jobs ------------------------------------------------------------------------------------

    @overload
    def job(  # type: ignore[overload-overlap]  # a When can be called too
        self, schedule: declare.ScheduleLike = None, /, **options: Any
    ) -> Callable[[Callable[P, R]], AppJob[P, R]]: ...

    @overload
    def job(self, schedule: Callable[P, R], /) -> AppJob[P, R]: ...

    def job(self, schedule: Any = None, /, **options: Any) -> Any:
        """Turn the decorated function into a job; without a schedule, only ``run_now`` starts it.

        ``options`` are those of ``add``, which also lists the errors.
        """
        if callable(schedule) and not isinstance(schedule, When):
            return self.add(schedule)

        def decorate(function: Callable[P, R]) -> AppJob[P, R]:
            return self.add(function, schedule, **options)

        return decorate

    def add(
        self,
        function: Callable[P, R],
        schedule: declare.ScheduleLike = None,
        *,
        name: str = "",
        args: tuple[Any, ...] = (),
        kwargs: Mapping[str, Any] | None = None,
        mode: str = "auto",
        check: Callable[..., Any] | None = None,
        **policies: Any,
    ) -> AppJob[P, R]:
        """Turn a function into a job.

        Args:
            function: sync or async; ``mode="subprocess"`` needs an importable one.
            schedule: a string, or the result of ``every``, ``on``, ``cron`` or ``at``.
            name: name of the job; by default that of the function.
            args: positional arguments, as JSON values.
            kwargs: keyword arguments, as JSON values.
            mode: ``auto``, ``thread``, ``inline`` or ``subprocess``.
            check: called before each planned run; the run is skipped if it returns a false value.
            policies: fields of a job in the HTTP API, such as ``timezone``, ``misfire``,
                ``overlap``, ``retry``, ``timeout``, ``data`` and ``tags``; also in the short forms
                of ``declare.policies``.

        Raises:
            ScheduleError, ValidationError: a field is invalid.
        """
        if isinstance(function, AppJob):
            function = function.function
        body = {"description": declare.first_line(function), **self._defaults}
        if isinstance(schedule, When):
            body["timezone"] = schedule.timezone or body.get("timezone", "UTC")
            schedule = schedule.text
        body = declare.policies({**body, **policies})
        body["name"] = name or getattr(function, "__name__", type(function).__name__)
        body["schedule"] = schedule
        called = {"args": args, "kwargs": dict(kwargs or {}), "mode": mode}
        body["action"] = self._action(function, body["name"], called)
        if check is not None:
            body["check"] = self._action(check, body["name"], {}, check=True)
        if body["name"] in self.jobs:
            message = f"this program already has a job {body['name']!r}"
            problem = FieldProblem("/name", message, hint="set name=... for one of them")
            raise ValidationError(message, hint=problem.hint, problems=(problem,))
        draft, _ = to_draft(declare.as_json(body))
        declare.check(draft)
        self.jobs[body["name"]] = found = AppJob(
            self, function, msgspec.structs.replace(draft, project=self.project)
        )
        return found

    def _action(
        self, function: Callable[..., Any], job: str, called: dict[str, Any], *, check: bool = False
    ) -> dict[str, Any]:
        name = declare.function_name(function)
        if check:
            name += "#check"
        mode = called.get("mode", "auto")
        if mode == "subprocess" and ("<" in name or name.startswith("__main__:")):
            hint = "define it at the top level of a module"
            message = f"another process can't import {name}"
            problem = FieldProblem("/action/mode", message, hint=hint)
            raise ValidationError(message, hint=hint, problems=(problem,))
        known = self.functions.find(PythonAction(function=name, app=self.name))
        if known is not None and known.call is not function:
            name += f"#{job}"
        self.functions.add(self.name, describe(name, function, check=check))
        return {"kind": "python", "function": name, "app": self.name, **called}

    # --- the node --------------------------------------------------------------------------------

    @property
    def services(self) -> Services:
        """The services of the running node. Raises ConflictError if it isn't running."""
        if self._services is None:
            raise _not_running(self.name)
        return self._services

    @property
    def node(self) -> Embedded | None:
        """The node inside this program, while it is running."""
        return self._node

    @property
    def drafts(self) -> dict[str, Draft]:
        """The jobs in the code, by name."""
        return {name: job.draft for name, job in self.jobs.items()}

    async def prepare(self, services: Services) -> None:
        """Store the jobs of the code. Raises ConflictError if another job has one of the names."""
        self.report = await synchronize(
            services, self.name, self.project, self.drafts, retire=self._retire
        )
        self._services = services
        self._loop = asyncio.get_running_loop()

    def program(self) -> Program:
        """Return what a node needs to run the jobs of this program."""
        from everbell.bootstrap.assembly import Program

        return Program(self.functions, self.prepare)

    def load(self) -> Loaded:
        """Read the settings. Raises ConfigError."""
        return load_settings(self._config, os.environ, self.settings)

    async def read_secrets(self, loaded: Loaded) -> Secrets:
        """Return the secrets of the database; create them for a new one. Raises ConfigError."""
        from everbell.bootstrap.storage import load_or_create_secrets

        return load_or_create_secrets(loaded.directory, loaded.settings.database.url)

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[Everbell]:
        """Run a node in this loop until the block ends.

        Raises ConfigError, StoreError or ConflictError if it can't start. If the node fails later,
        the program continues; the log and ``failure`` have the reason.
        """
        from everbell.bootstrap.running import embedded

        if self._node is not None:
            raise ConflictError(f"{self.name} is already running in this process")
        loaded = self.load()
        secrets = await self.read_secrets(loaded)
        async with embedded(loaded, secrets, self.program()) as node:
            self._node = node
            self.failure = ""
            watch = asyncio.get_running_loop().create_task(self._watch(node))
            try:
                yield self
            finally:
                watch.cancel()
                self._node = None
                self._services = None
                self._loop = None

    async def _watch(self, node: Embedded) -> None:
        await node.engine.failed.wait()
        self.failure = node.engine.failure
        log.critical("the node inside %s stopped: %s", self.name, self.failure)

    def lifespan(self, asgi_app: object = None) -> contextlib.AbstractAsyncContextManager[None]:
        """The lifespan of an ASGI application: ``FastAPI(lifespan=app.lifespan)``."""
        del asgi_app
        return self._lifespan()

    @contextlib.asynccontextmanager
    async def _lifespan(self) -> AsyncIterator[None]:
        async with self.running():
            yield

    @property
    def asgi(self) -> AsgiApp:
        """The HTTP API as an ASGI application, to mount in another one or to serve alone."""
        from everbell.integrations.asgi import AsgiApp

        return AsgiApp(self)

    def middleware(self, inner: Any) -> Any:
        """Wrap an ASGI application, so that the node starts and stops with it."""
        from everbell.integrations.asgi import EverbellMiddleware

        return EverbellMiddleware(inner, self)

    def run(self) -> int:
        """Run a node without HTTP until SIGTERM or SIGINT; return the exit code."""
        from everbell.bootstrap import SWITCH_S
        from everbell.bootstrap.running import run_embedded

        sys.setswitchinterval(SWITCH_S)
        return run_embedded(self._until_signal())

    async def _until_signal(self) -> int:
        from everbell.telemetry.signals import catch_signals
        from everbell.telemetry.systemd import Supervisor

        stop, supervisor = asyncio.Event(), Supervisor(os.environ)
        loop = asyncio.get_running_loop()
        catch_signals(stop, log_file=False)
        async with contextlib.AsyncExitStack() as until_stopped, self.running():
            node = self.node
            assert node is not None
            log.info("%s is running with %d jobs", self.name, len(self.jobs))
            supervisor.notify("READY=1")
            failed, execution = node.engine.failed, node.services.settings.execution
            watching = supervisor.watching(node.services.clock, lambda: not failed.is_set())
            until_stopped.enter_context(watching)
            tasks = [loop.create_task(event.wait()) for event in (stop, failed)]
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in tasks:
                task.cancel()
            supervisor.stopping(execution.shutdown_grace, execution.kill_grace)
        return 1 if self.failure else 0

    # --- programs without a loop -----------------------------------------------------------------

    def start_background(self, *, delay_s: float = 0.5) -> None:
        """Run a node in a background thread; see ``integrations.background``."""
        self._background.start(delay_s)

    def stop_background(self, timeout_s: float = 60.0) -> None:
        """Shut the node in the background thread down, and wait for it."""
        self._background.stop(timeout_s)

    def wait_background(self, timeout_s: float = 30.0) -> bool:
        """Wait until the node in the background thread is running; return whether it is."""
        return self._background.wait_ready(timeout_s)

    def detach(self) -> tuple[object, ...]:
        """Drop the node after a fork, because it belongs to the parent, and return its parts."""
        inherited = (self._node, self._services, self._loop)
        self._node = self._services = self._loop = None
        return inherited

    def call(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the node's loop from another thread, and return its result."""
        loop = self._loop
        if loop is None:
            work.close()
            raise _not_running(self.name)
        try:
            inside = asyncio.get_running_loop() is loop
        except RuntimeError:
            inside = False
        if inside:
            work.close()
            raise ConflictError(
                "a call from the node's own loop would block it",
                hint="await the async method instead",
            )
        return asyncio.run_coroutine_threadsafe(work, loop).result()


def _not_running(name: str) -> ConflictError:
    return ConflictError(
        f"{name} is not running in this process",
        hint="use `async with app.running():` or app.start_background()",
    )
