"""Connects a node or an agent to the container engine of its machine."""

from functools import partial

from everbell.bootstrap.watches.labels import ReadList
from everbell.config.schema import Settings
from everbell.domain.errors import ConfigError
from everbell.executors.container.api import EngineApi
from everbell.executors.container.finding import Finder
from everbell.system import SystemClock


def check_container_settings(settings: Settings) -> None:
    """Raise ConfigError for settings that are fine for an agent, but not for a node."""
    is_tcp = settings.containers.socket.startswith("tcp://")
    if is_tcp and settings.callbacks.private_addresses == "allow":
        raise ConfigError(
            "containers.socket is a network address, so any HTTP job could control the containers",
            hint='set callbacks.private_addresses = "deny"; callbacks.allow lists exceptions',
        )
    if settings.containers.labels and not settings.node.host:
        raise ConfigError(
            "containers.labels needs node.host: a container's host name changes, and its jobs would"
            " be left behind",
            hint="give this machine a name, such as EVERBELL_NODE_HOST=docker",
        )


def label_reader(settings: Settings) -> ReadList:
    """Return a function that lists this machine's containers with labels of jobs."""
    finder = Finder(EngineApi(settings.containers.socket, SystemClock()))
    return partial(finder.labeled, settings.containers.ofelia)


async def engine_version(settings: Settings) -> str:
    """Return the version of the engine's API. Raises EngineError."""
    return await EngineApi(settings.containers.socket, SystemClock()).version()
