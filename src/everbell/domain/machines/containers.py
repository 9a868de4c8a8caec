"""What Everbell knows about the containers of a machine. Pure.

Labels on a container, such as ``everbell.dump.schedule``, can define jobs that run in it. Everbell
also reads the labels of Ofelia, another scheduler for containers.
"""

import re
from collections.abc import Mapping
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from everbell.domain.errors import EverbellError

_NAME = r"[A-Za-z0-9][A-Za-z0-9_.-]{0,199}"
NAME = re.compile(rf"{_NAME}\Z")
SERVICE = re.compile(rf"{_NAME}/{_NAME}\Z")
"""A Compose project and one of its services."""

MAX_CONTAINERS = 500
MAX_LIST_BYTES = 262_144
"""The limits of a machine's list, which has only containers with labels of jobs."""
LABELS_AUTHOR = "container labels"
"""The name of the actor that stores the jobs of labels."""
OWNER_PREFIX = "containers:"
"""With the name of a machine, the owner of the jobs that its labels have created."""
OfeliaVersion = Literal["", "0.3", "0.4", "netresearch"]

SWARM_SERVICE = "com.docker.swarm.service.name"
COMPOSE = "com.docker.compose."
_OF_COMPOSE_CONTAINERS = (f"{COMPOSE}container-number", f"{COMPOSE}config-hash")


class EngineError(EverbellError):
    """Docker or Podman can't be reached (``http_status`` 0), or has refused a call."""

    def __init__(self, message: str, *, hint: str = "", http_status: int = 0) -> None:
        super().__init__(message, hint=hint)
        self.http_status = http_status

    @property
    def text(self) -> str:
        """The message with its hint."""
        return f"{self.message}; {self.hint}" if self.hint else self.message


class Container(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A container. ``service`` is empty unless Compose has created it for a service.

    ``labels`` are its own; ``inherited`` names those that its image has with the same value.
    ``has_image`` False: the image is gone, so it is unknown which labels are the container's own.
    ``overruled``: older running containers of its service, which have other labels.
    """

    name: Annotated[str, Meta(max_length=300)]
    service: Annotated[str, Meta(max_length=500)] = ""
    labels: dict[str, str] = {}
    inherited: tuple[str, ...] = ()
    has_image: bool = True
    swarm_service: Annotated[str, Meta(max_length=300)] = ""
    # Their labels are ignored. The names are only for a warning about that.
    overruled: tuple[str, ...] = ()

    @property
    def target(self) -> str:
        """What its jobs belong to: its service, or else the container itself."""
        return self.service or self.name


class ContainerList(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The containers of a machine that have labels of jobs: one for each service.

    ``ofelia``: the machine's setting. ``problem``: why there is no list; then no job may change.
    """

    containers: tuple[Container, ...] = ()
    # The version of Ofelia that the labels ``ofelia.*`` were written for; "" = they create no jobs.
    ofelia: OfeliaVersion = ""
    is_ofelia_running: bool = False
    problem: str = ""


def within_limits(listed: ContainerList) -> ContainerList:
    """Return the list, or only a problem if it is too large.

    It isn't shortened: the containers left out would seem to be gone, and their jobs be disabled.
    """
    count = len(listed.containers)
    size = len(msgspec.json.encode(listed))
    if count <= MAX_CONTAINERS and size <= MAX_LIST_BYTES:
        return listed
    limits = f"the limits are {MAX_CONTAINERS} containers and {MAX_LIST_BYTES} bytes"
    return ContainerList(problem=f"{count} containers have {size} bytes of labels; {limits}")


def is_one_off(labels: Mapping[str, str]) -> bool:
    """Return whether a container comes from ``docker compose run``; it has its service's labels."""
    return labels.get(f"{COMPOSE}oneoff", "").lower() == "true"


def service_of(labels: Mapping[str, str], of_image: Mapping[str, str]) -> str:
    """Return ``PROJECT/SERVICE`` of a container, or "".

    Images that Compose builds name a service too, and any image could claim one. So a label that
    Compose only gives to containers must be the container's own.
    """
    project = labels.get(f"{COMPOSE}project")
    service = labels.get(f"{COMPOSE}service")
    is_own = any(labels.get(key, "") != of_image.get(key, "") for key in _OF_COMPOSE_CONTAINERS)
    return f"{project}/{service}" if project and service and is_own else ""
