"""Notices Django projects that share Everbell's database by accident.

Two projects are separate for Django if they differ in PostgreSQL's ``search_path``, or in the
suffix of their SQLite file. That value is called their place here. Everbell derives the same
database for both, so each project would disable the other's jobs as no longer in the code.

The first project that stores its jobs records its place, and a random id from its own database. A
project whose place and id both differ is another one, and is refused.

A project at another place is a *guest* if it may be the same one. With the same id, it is a renamed
database or a staging copy, which look alike. Without a recorded id, it can be anything. A guest
disables no job, and records the names of its jobs, so that the first project keeps them.
"""

import asyncio
import json
import logging
import re
from collections.abc import Iterable
from pathlib import Path

from django.db import Error, connection, connections, router
from django.utils.crypto import get_random_string

from everbell import presence
from everbell.django import conf, under_test
from everbell.domain import meta_keys
from everbell.domain.errors import ConfigError, StoreUnavailable
from everbell.domain.record import Record
lazy from everbell.django.models import Identity, has_table
lazy from everbell.ports.store import DefinitionStore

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
    """Compare this project with what the database has recorded.

    Raises StoreError, and ConfigError if the jobs are those of another project.
    """
    # A project that sets its name has said which jobs are its own. Tests have another file name.
    if "project" in conf.read_dict("EVERBELL") or under_test.is_under_test():
        return Sharing()
    first_place = await store.read_current_meta(meta_keys.django_place(conf.named().project))
    if _has_moved_from(first_place):
        return Sharing()
    guest_jobs = json.loads(await store.read_current_meta(meta_keys.DJANGO_GUEST_JOBS) or "[]")
    is_guest = first_place not in {"", _own_place()}
    if is_guest:
        await _refuse_other_project(store, first_place)
    return Sharing(is_guest=is_guest, guest_jobs=frozenset(guest_jobs))


async def record_sharing(store: DefinitionStore, job_names: Iterable[str]) -> Sharing:
    """Record this project before it stores jobs, and warn a guest. Raises as ``read_sharing``."""
    place_key = meta_keys.django_place(conf.named().project)
    first_place = await store.insert_meta(place_key, _own_place())
    if _has_moved_from(first_place):
        # An earlier release may have recorded this project's own jobs as those of a guest.
        await store.overwrite_meta(meta_keys.DJANGO_GUEST_JOBS, "[]")
        await store.overwrite_meta(_id_key(), "")
        await store.overwrite_meta(place_key, _own_place())
        first_place = _own_place()
    sharing = await read_sharing(store)
    if first_place == _own_place() and not under_test.is_under_test():
        await _record_id(store)
    if sharing.is_guest:
        await store.overwrite_meta(_guest_id_key(), await store.read_current_meta(_id_key()))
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


async def _refuse_other_project(store: DefinitionStore, first_place: str) -> None:
    """Raise ConfigError if this project, which has another place, also has another id."""
    first_id = await store.read_current_meta(_id_key())
    # `manage.py flush` deletes the id, so a place that has had it once still counts.
    if not first_id or first_id == await store.read_current_meta(_guest_id_key()):
        return
    if first_id == await asyncio.to_thread(_own_id, create=False):
        return
    message = (
        f"Everbell's database has the jobs of another Django project: that one has {first_place},"
        f" and this one has {_own_place()}"
    )
    hint = (
        'add EVERBELL = {"project": "NAME"} to the settings, with a name for this project;'
        ' if it replaces the other one, use the name "default"'
    )
    raise ConfigError(message, hint=hint)


async def _record_id(store: DefinitionStore) -> None:
    """Record the id of the project at the first place. A recreated database has a new one."""
    first_id = await store.read_current_meta(_id_key())
    guest_jobs = json.loads(await store.read_current_meta(meta_keys.DJANGO_GUEST_JOBS) or "[]")
    if guest_jobs and not first_id:
        return  # that guest may be a copy from before the ids, and must not be refused
    try:
        own_id = await asyncio.to_thread(_own_id, create=True)
    except StoreUnavailable:
        return  # jobs can run without Django's database, and the next start records the id
    if own_id and own_id != first_id:
        await store.overwrite_meta(_id_key(), own_id)


def _id_key() -> meta_keys.MetaKey:
    return meta_keys.django_id(conf.named().project)


def _guest_id_key() -> meta_keys.MetaKey:
    return meta_keys.django_guest_id(conf.named().project, _own_place())


def _own_id(*, create: bool) -> str:
    """Return the id in the project's database; "" = it has none. Raises StoreUnavailable.

    Call it in a thread of its own.
    """
    alias = router.db_for_write(Identity)
    database = connections[alias]
    try:
        if database.vendor == "sqlite" and not presence.exists(database.settings_dict["NAME"]):
            return ""  # connecting would create the file
        if not has_table(Identity):
            return ""
        table = Identity.objects.using(alias)
        if create:
            table.get_or_create(id=1, defaults={"project_id": get_random_string(32)})
        return "".join(table.filter(id=1).values_list("project_id", flat=True))
    except (Error, OSError) as error:
        raise StoreUnavailable(f"the id of this Django project can't be read: {error}") from error
    finally:
        connections.close_all()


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
