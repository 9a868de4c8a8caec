"""Creates the executor of each kind of action."""

from everbell.config.schema import Settings
from everbell.core.attempts.functions import Functions
from everbell.domain.work.counts import CountUndone
from everbell.executors.container.executor import ContainerExecutor
from everbell.executors.external import ExternalExecutor
from everbell.executors.http.executor import HttpExecutor
from everbell.executors.notify.executor import NotifyExecutor
from everbell.executors.process.commands import CommandExecutor
from everbell.executors.python.executor import PythonExecutor
from everbell.executors.queue import QueueExecutor
from everbell.ports.clock import Clock
from everbell.ports.executor import Executor, ProgramMail
from everbell.ports.queue import MessageQueues
from everbell.ports.store import Store


def build_executors(
    settings: Settings,
    clock: Clock,
    version: str,
    functions: Functions | None = None,
    *,
    queues: MessageQueues | None = None,
    store: Store | None = None,
    mail: ProgramMail | None = None,
    count_undone: CountUndone | None = None,
) -> dict[str, Executor]:
    """Return one executor for each kind of action. Raises ConfigError for an invalid network.

    ``functions`` can be called by ``python`` jobs; ``queues`` are read by other programs;
    ``store`` has the pings of jobs that run elsewhere, and the events that messages report.
    ``mail`` replaces the mail server in the settings. ``count_undone`` is for recovery messages.
    """
    commands = CommandExecutor(settings.execution)
    http = HttpExecutor(settings.callbacks, clock, f"everbell/{version}")
    return {
        "http": http,
        "command": commands,
        "script": commands,
        "container": ContainerExecutor(settings, clock),
        "python": PythonExecutor(settings, functions),
        "queue": QueueExecutor(settings, queues),
        "external": ExternalExecutor(clock, store),
        "notify": NotifyExecutor(
            settings.notifications,
            clock,
            http,
            store,
            mail,
            public_url=settings.server.public_url,
            count_undone=count_undone,
        ),
    }
