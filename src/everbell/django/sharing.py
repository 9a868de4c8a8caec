"""Notices Django projects that share Everbell's database by accident.

Two projects are separate for Django if they differ in PostgreSQL's ``search_path``, or in the
suffix of their SQLite file. That value is called their place here. Everbell derives the same
database for both, so each project would disable the other's jobs as no longer in the code.

The first project that stores its jobs records its place. A project with another place is a guest.
A guest disables no job, and records the names of its jobs, so that the first project keeps them.
"""

from __future__ import annotations

import json
import logging
import re
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from django.db import connection

from everbell.django import conf, under_test
from everbell.domain import meta_keys
from everbell.domain.job import Record

if TYPE_CHECKING:
    from everbell.ports.store import DefinitionStore

log = logging.getLogger(__name__)

_FILE_PLACE = "the file "
_SEARCH_PATH = re.compile(r"search[_-]path=(\S*)", re.IGNORECASE)


class Sharing(Record, frozen=True):
    """What this project knows about other Django projects in its database."""

    is_guest: bool = False
    guest_jobs: frozenset[str] = frozenset()

    def may_retire(self, name: str) -> bool:
        """Return whether a stored job can only have come from this project's code."""
        return not self.is_guest and name not in self.guest_jobs


async def read_sharing(store: DefinitionStore) -> Sharing:
    """Compare this project with what the database has recorded. Raises StoreError."""
    # A project that sets its name has said which jobs are its own. Tests have another file name.
    if "project" in conf.read_dict("EVERBELL") or under_test.is_under_test():
        return Sharing()
    first_place = await store.read_current_meta(meta_keys.django_place(conf.named().project))
    if _has_moved_from(first_place):
        return Sharing()
    guest_jobs = json.loads(await store.read_current_meta(meta_keys.DJANGO_GUEST_JOBS) or "[]")
    is_guest = first_place not in {"", _own_place()}
    return Sharing(is_guest=is_guest, guest_jobs=frozenset(guest_jobs))


async def record_sharing(store: DefinitionStore, job_names: Iterable[str]) -> Sharing:
    """Record this project before it stores its jobs, and warn a guest. Raises StoreError."""
    place_key = meta_keys.django_place(conf.named().project)
    first_place = await store.insert_meta(place_key, _own_place())
    if _has_moved_from(first_place):
        # An earlier release may have recorded this project's own jobs as those of a guest.
        await store.overwrite_meta(meta_keys.DJANGO_GUEST_JOBS, "[]")
        await store.overwrite_meta(place_key, _own_place())
    sharing = await read_sharing(store)
    if sharing.is_guest:
        guest_jobs = sorted(sharing.guest_jobs.union(job_names))
        await store.overwrite_meta(meta_keys.DJANGO_GUEST_JOBS, json.dumps(guest_jobs))
        log.warning(
            "no scheduled job is disabled, because Everbell's database belongs to a Django project "
            "with %s, and this one has %s; give this project its own name with "
            'EVERBELL = {"project": "NAME"}, or set "project": "default" if it is the same project',
            first_place,
            _own_place(),
        )
    return sharing


def _has_moved_from(place: str) -> bool:
    """Return whether the project has moved between SQLite and PostgreSQL since it had a place.

    Projects on different engines never derive the same database, so only a move explains that.
    """
    was_on_sqlite = place.startswith(_FILE_PLACE)
    is_on_sqlite = connection.vendor == "sqlite"
    return bool(place) and was_on_sqlite != is_on_sqlite and conf.load().follows_django


def _own_place() -> str:
    """Return the place of this project. The text is stored, so never change its wording."""
    database = connection.settings_dict
    if connection.vendor == "sqlite":
        # Not the directory, which may change with each deployment.
        return _FILE_PLACE + Path(str(database["NAME"])).name
    # In `options`, a backslash protects a space, as in `search_path=shop,\ public`.
    options = str(database["OPTIONS"].get("options", "")).replace("\\ ", "")
    search_paths = _SEARCH_PATH.findall(options)
    return f"the search_path {search_paths[-1]}" if search_paths else "no search_path"
