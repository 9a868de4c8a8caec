"""Finds containers by name, by service, or by their labels.

The *engine* is Docker or Podman. A *service* is one of Docker Compose, written ``PROJECT/SERVICE``.

Labels can define jobs: ``everbell.dump.schedule`` and ``everbell.dump.command`` on the container
``db``, outside Compose, create the job ``db-dump``. A container also inherits the labels of its
image. Only its *own* labels count, so that pulling an image can't add a job. Parameters named
``ofelia`` say which version of the scheduler Ofelia to read labels for; "" = none.
"""

import re
from collections import defaultdict
from http import HTTPStatus
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from everbell.compat.container_labels import PREFIXES, asks_for
from everbell.domain.jobs.actions import ContainerAction
from everbell.domain.machines.containers import (
    COMPOSE,
    SWARM_SERVICE,
    Container,
    ContainerList,
    EngineError,
    OfeliaVersion,
    is_one_off,
    service_of,
    within_limits,
)
from everbell.executors.container.api import EngineApi

MAX_IMAGES = 2000
"""How many images have their labels cached."""
_OFELIA = re.compile(r"(^|/)ofelia([:@]|$)")


class Listed(msgspec.Struct, rename="pascal"):
    """A row of the engine's list of containers."""

    id: str
    names: list[str] | None = None
    state: str = ""
    created: int = 0
    image: str = ""
    image_id: str = msgspec.field(default="", name="ImageID")
    labels: dict[str, str] | None = None

    @property
    def name(self) -> str:
        """Its own name. Docker also lists the names of links to it, like ``/web/db``."""
        names = (name.removeprefix("/") for name in self.names or ())
        return next((name for name in names if "/" not in name), self.id)

    @property
    def is_running(self) -> bool:
        """Whether commands can run in it."""
        return self.state == "running"


class Target(NamedTuple):
    """The containers that an action names: running ones first, then by name."""

    containers: list[Listed]
    description: str
    """What was searched for, for messages, such as ``service shop/db``."""


def _newest(members: list[tuple[Listed, Container]]) -> Container:
    """Return the container whose labels count for a service. ``members`` is sorted oldest first.

    While Compose replaces a container, the newest one has the new labels. The result names the
    older ones that still run with other labels as ``overruled``.
    """
    _, newest = members[-1]
    overruled = [
        container.name
        for row, container in members
        if row.is_running and container.labels != newest.labels
    ]
    return replace(newest, overruled=tuple(overruled))


class Finder:
    """Looks containers up."""

    def __init__(self, api: EngineApi) -> None:
        self._api = api
        self._images: dict[str, dict[str, str]] = {}  # the labels of each image, by its id

    async def find(self, action: ContainerAction) -> Target:
        """Return the containers of an action.

        It searches the list of containers, because a direct lookup would also take a name like
        ``db`` for the start of another container's id. Raises EngineError.
        """
        if action.container:
            listed = await self._list(name=[action.container])
            rows = [row for row in listed if row.name == action.container]
            return Target(rows, f"container {action.container}")

        project, _, service = action.service.partition("/")
        labels = [f"{COMPOSE}project={project}", f"{COMPOSE}service={service}"]
        rows = []
        for row in await self._list(label=labels):
            row_labels = row.labels or {}
            # A container from `docker compose run` has the service's labels, but isn't part of it.
            if is_one_off(row_labels):
                continue
            # The engine's filter also matches labels that come from the image, so check again.
            image_labels = await self._image_labels(row) or {}
            if service_of(row_labels, image_labels) == action.service:
                rows.append(row)
        # By length first, so that `web-2` comes before `web-10`.
        rows.sort(key=lambda row: (not row.is_running, len(row.name), row.name))
        return Target(rows, f"service {action.service}")

    async def asking_for(
        self, target: Target, action: ContainerAction, ofelia: OfeliaVersion
    ) -> Target:
        """Keep the containers whose own labels define this action. Raises EngineError."""
        rows = []
        for row in target.containers:
            container = await self._with_own_labels(row)
            if container and asks_for(container, action, ofelia):
                rows.append(row)
        return Target(rows, f"{target.description} with the labels of this job")

    async def labeled(self, ofelia: OfeliaVersion) -> ContainerList:
        """Return the containers with labels that define jobs, even stopped ones; one per service.

        An error of the engine isn't raised, but returned as the list's ``problem``.
        """
        members = defaultdict[str, list[tuple[Listed, Container]]](list)
        try:
            listed = await self._list()
            for row in sorted(listed, key=lambda row: (row.created, row.is_running, row.name)):
                if container := await self._with_own_labels(row):
                    swarm_service = container.swarm_service
                    key = f"Swarm {swarm_service}" if swarm_service else container.target
                    members[key].append((row, container))
        except EngineError as error:
            return ContainerList(problem=error.text)
        container_list = ContainerList(
            containers=tuple(_newest(members[key]) for key in sorted(members)),
            ofelia=ofelia,
            is_ofelia_running=any(row.is_running and _OFELIA.search(row.image) for row in listed),
        )
        return within_limits(container_list)

    async def _with_own_labels(self, listed: Listed) -> Container | None:
        """Describe a container, separating the job labels that it inherits from its own.

        Return None if it has no job labels, or comes from ``docker compose run``.
        """
        all_labels = listed.labels or {}
        labels = {key: value for key, value in all_labels.items() if key.startswith(PREFIXES)}
        if not labels or is_one_off(all_labels):
            return None

        image = await self._image_labels(listed)
        inherited = {key for key, value in labels.items() if (image or {}).get(key) == value}
        # The names are cut to the maximum lengths of these fields.
        return Container(
            name=listed.name[:300],
            service=service_of(all_labels, image or {})[:500],
            labels={key: value for key, value in labels.items() if key not in inherited},
            inherited=tuple(sorted(inherited)),
            has_image=image is not None,
            swarm_service=all_labels.get(SWARM_SERVICE, "")[:300],
        )

    async def _list(self, **filters: list[str]) -> list[Listed]:
        query = {"filters": msgspec.json.encode(filters).decode()} if filters else {}
        rows = await self._api.call("GET", "/containers/json", all="1", **query)
        try:
            return msgspec.convert(rows, list[Listed])
        except msgspec.ValidationError as error:
            raise EngineError(f"can't read the engine's list of containers: {error}") from None

    async def _image_labels(self, container: Listed) -> dict[str, str] | None:
        """Return the labels of a container's image, which never change; None if it is gone."""
        key = container.image_id
        if key not in self._images:
            if len(self._images) >= MAX_IMAGES:
                self._images.clear()
            try:
                image = await self._api.call("GET", f"/images/{key}/json")
                self._images[key] = (image.get("Config") or {}).get("Labels") or {}
            except EngineError as error:
                if error.http_status != HTTPStatus.NOT_FOUND:
                    raise
                return None  # not remembered, because the same image can be pulled again
        return self._images[key]
