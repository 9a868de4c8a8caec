"""Finds the jobs of a project that names its database only with PostgreSQL's option ``service``.

Before 1.5, Everbell ignored the service's ``dbname``, and used the database with the name of the
role. A project that has its jobs there keeps them there. All others use the service's database.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor

from msgspec.structs import replace

from everbell.bootstrap.storage import open_read_only
from everbell.core.attempts.functions import is_child_of_run
from everbell.domain import meta_keys
from everbell.domain.errors import DatabaseMissing, DatabaseOutdated, EverbellError, NotFoundError
lazy from everbell.config.loader import Loaded
lazy from everbell.ports.store import DefinitionStore, Store

log = logging.getLogger(__name__)

_CLOSED_TO_ROLE = frozenset({"3D000", "28000", "28P01", "42501"})
"""The SQLSTATEs for a database that doesn't exist, or that the role may not use."""
_urls_in_use: dict[str, str] = {}
"""For the URL of a service: the URL that this process has chosen."""


def with_database_in_use(loaded: Loaded, project: str) -> Loaded:
    """Return the settings with the database that has the project's jobs.

    ``loaded`` names the service's database.
    Raises ConfigError, and StoreError if the server is unavailable: a guess could start a second,
    empty installation.
    """
    service_url = loaded.settings.database.url
    if service_url not in _urls_in_use:
        # In a thread, because the caller may be inside an event loop.
        with ThreadPoolExecutor(1) as pool:
            choice = pool.submit(asyncio.run, _choose_url(loaded, project))
            _urls_in_use[service_url] = choice.result()
    return _with_url(loaded, _urls_in_use[service_url])


async def _choose_url(loaded: Loaded, project: str) -> str:
    async def is_recorded(store: DefinitionStore) -> bool:
        # `migrate` and the runner write this key when they store the project's jobs.
        return bool(await store.read_meta(meta_keys.django_place(project)))

    async def has_project(store: DefinitionStore) -> bool:
        try:
            await store.get_project(project)
        except NotFoundError:
            return False
        except DatabaseOutdated:
            pass  # only an earlier version can have created these tables
        return True

    service_url = loaded.settings.database.url
    # This comes first, so that a later installation in the role's database changes nothing.
    if await _ask(loaded, is_recorded):
        return service_url

    # `postgresql://?service=shop` becomes `postgresql:///?service=shop`. For the driver, the empty
    # path overrides the service's database, and PostgreSQL then uses the one named after the role.
    role_url = service_url.replace("?", "/?", 1)
    try:
        uses_role_database = await _ask(_with_url(loaded, role_url), has_project)
    except EverbellError as error:
        if getattr(error.__cause__, "sqlstate", "") not in _CLOSED_TO_ROLE:
            raise
        return service_url
    if not uses_role_database:
        return service_url
    if not is_child_of_run():  # there, the warning would become the output of a job
        log.warning(
            "the scheduled jobs stay in the database with the name of the PostgreSQL role, not in "
            "the service's database; back it up too, or copy it to the service's database"
        )
    return role_url


async def _ask(loaded: Loaded, question: Callable[[Store], Awaitable[bool]]) -> bool:
    """Return the answer to a question about a database; False if it has no tables of Everbell."""
    try:
        async with open_read_only(loaded) as store:
            return await question(store)
    except DatabaseMissing:
        return False


def _with_url(loaded: Loaded, url: str) -> Loaded:
    database = replace(loaded.settings.database, url=url)
    return replace(loaded, settings=replace(loaded.settings, database=database))
