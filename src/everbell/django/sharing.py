"""Refuses a Django project that shares Everbell's database with another one by accident.

Two projects are separate for Django if they differ in PostgreSQL's ``search_path``, or in the
suffix of their SQLite file. That value is called their place here. Everbell derives the same
database for both, so each project would take the other's runs, and disable its jobs.

The first project that stores its jobs records its place. A project at another place is refused
until it names itself. A staging copy and a renamed database look alike, so that includes both.
"""

import re
from pathlib import Path

from django.db import connection

from everbell.django import conf, under_test
from everbell.domain import meta_keys
from everbell.domain.errors import ConfigError
lazy from everbell.ports.store import DefinitionStore

_FILE_PLACE = "the file "
_SEARCH_PATH = re.compile(r"search[_-]path=(\S*)", re.IGNORECASE)


async def refuse_other_project(store: DefinitionStore) -> None:
    """Raise ConfigError if the stored jobs are those of another project. Raises StoreError."""
    # A project that sets its name has said which jobs are its own. Tests have another file name.
    if "project" in conf.read_dict("EVERBELL") or under_test.is_under_test():
        return
    first_place = await store.read_current_meta(meta_keys.django_place(conf.named().project))
    if first_place in {"", _own_place()} or _has_moved_from(first_place):
        return
    message = (
        f"Everbell's database has the jobs of another Django project: that one has {first_place},"
        f" and this one has {_own_place()}"
    )
    hint = (
        'add EVERBELL = {"project": "NAME"} to the settings, with a name for this project;'
        ' if it replaces the other one, as after a rename, use the name "default"'
    )
    raise ConfigError(message, hint=hint)


async def record_place(store: DefinitionStore) -> None:
    """Record this project before it stores jobs. Raises as ``refuse_other_project``."""
    place_key = meta_keys.django_place(conf.named().project)
    first_place = await store.insert_meta(place_key, _own_place())
    if _has_moved_from(first_place):
        await store.overwrite_meta(place_key, _own_place())
    await refuse_other_project(store)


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
