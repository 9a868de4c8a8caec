"""Finds containers by name, by service, or by their labels."""

from __future__ import annotations

import re
from collections import defaultdict
from http import HTTPStatus
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from everbell.compat.container_labels import PREFIXES, asks_for
from everbell.domain.job import ContainerAction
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
        names = (it.removeprefix("/") for it in self.names or ())
        return next((it for it in names if "/" not in it), self.id)

    @property
    def is_running(self) -> bool:
        """Whether commands can run in it."""
        return self.state == "running"


class Found(NamedTuple):
    """The containers that an action names: running ones first, then by name."""

    containers: list[Listed]
    what: str


def _newest(members: list[tuple[Listed, Container]]) -> Container:
    """Return the last container of a service: while Compose replaces one, it has the new labels."""
    last = members[-1][1]
    others = (own.name for it, own in members if it.is_running and own.labels != last.labels)
    return replace(last, overruled=tuple(others))


class Finder:
    """Looks containers up."""

    def __init__(self, api: EngineApi) -> None:
        self._api = api
        self._images: dict[str, dict[str, str] | None] = {}

    async def find(self, action: ContainerAction) -> Found:
        """Return the containers of an action.

        It uses the list, because the engine would take a name like ``db`` for the start of an id.
        Raises EngineError.
        """
        if action.container:
            listed = await self._list(name=[action.container])
            found = [it for it in listed if it.name == action.container]
            return Found(found, f"container {action.container}")
        project, _, service = action.service.partition("/")
        labels = [f"{COMPOSE}project={project}", f"{COMPOSE}service={service}"]
        found = [
            it
            for it in await self._list(label=labels)
            if not is_one_off(it.labels or {})
            if service_of(it.labels or {}, await self._image_labels(it) or {}) == action.service
        ]
        found.sort(key=lambda it: (not it.is_running, len(it.name), it.name))
        return Found(found, f"service {action.service}")

    async def asking_for(
        self, found: Found, action: ContainerAction, ofelia: OfeliaVersion
    ) -> Found:
        """Return those containers whose own labels ask for an action. Raises EngineError."""
        kept = [
            it
            for it in found.containers
            if (own := await self._with_own_labels(it)) and asks_for(own, action, ofelia)
        ]
        return Found(kept, f"{found.what} with the labels of this job")

    async def labeled(self, ofelia: OfeliaVersion) -> ContainerList:
        """See ``core.machines.ReadList``. Stopped containers count too."""
        members = defaultdict[str, list[tuple[Listed, Container]]](list)
        try:
            listed = await self._list()
            for it in sorted(listed, key=lambda it: (it.created, it.is_running, it.name)):
                if own := await self._with_own_labels(it):
                    key = f"Swarm {own.swarm_service}" if own.swarm_service else own.target
                    members[key].append((it, own))
        except EngineError as error:
            return ContainerList(problem=error.text)
        whole = ContainerList(
            containers=tuple(_newest(members[key]) for key in sorted(members)),
            ofelia=ofelia,
            is_ofelia_running=any(it.is_running and _OFELIA.search(it.image) for it in listed),
        )
        return within_limits(whole)

    async def _with_own_labels(self, listed: Listed) -> Container | None:
        every = listed.labels or {}
        labels = {key: value for key, value in every.items() if key.startswith(PREFIXES)}
        if not labels or is_one_off(every):
            return None
        image = await self._image_labels(listed)
        inherited = {key for key, value in labels.items() if (image or {}).get(key) == value}
        return Container(
            name=listed.name[:300],
            service=service_of(every, image or {})[:500],
            labels={key: value for key, value in labels.items() if key not in inherited},
            inherited=tuple(sorted(inherited)),
            has_image=image is not None,
            swarm_service=every.get(SWARM_SERVICE, "")[:300],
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
        if (key := container.image_id) not in self._images:
            if len(self._images) >= MAX_IMAGES:
                self._images.clear()
            try:
                image = await self._api.call("GET", f"/images/{key}/json")
                self._images[key] = (image.get("Config") or {}).get("Labels") or {}
            except EngineError as error:
                if error.http_status != HTTPStatus.NOT_FOUND:
                    raise
                self._images[key] = None
        return self._images[key]
