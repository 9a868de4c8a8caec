"""Everbell's settings in a Django project.

``EVERBELL`` in the project's settings has Everbell's own settings by their names, such as
``{"engine.max_workers": 4}``, and ``project``. Everything else comes from Django's settings.
"""

import os
from datetime import datetime
from email.utils import parseaddr
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

from django.apps import apps
from django.conf import settings
from django.db import connection
from django.utils import timezone
from django.utils.crypto import salted_hmac
from msgspec.structs import replace

from everbell.compat import pgeu
from everbell.config.file_facts import read_file_facts
from everbell.config.loader import Loaded, load_settings
from everbell.config.schema import Cluster, Database, Redis
from everbell.config.secrets import Secrets, load_secrets
from everbell.core.url_origin import note_from_django
from everbell.django import under_test
from everbell.domain.errors import ConfigError, DatabaseMissing
from everbell.domain.machines.machines import LABEL
from everbell.domain.messages import Do, Message, Text
from everbell.domain.record import Record
lazy from everbell.bootstrap.left_behind import missing_hint
lazy from everbell.bootstrap.program_secrets import read_or_create_key
lazy from everbell.django.pg_service import with_database_in_use

WORKERS = 8
"""Maximum jobs at the same time. Each command starts a process that loads the whole project."""
_POSTGRES_OPTIONS = (
    "passfile", "service", "sslcert", "sslcrl", "sslkey", "sslmode", "sslpassword", "sslrootcert",
)  # fmt: skip


class Named(Record, frozen=True):
    """The Everbell project that has the jobs, and the name of this program in its database."""

    project: str
    app: str

    @property
    def label(self) -> str:
        """The label of the runners. Other nodes of a shared database can't run these jobs."""
        return f"app={self.app}"

    @property
    def task_app(self) -> str:
        """The program name for the jobs of Django tasks, and for imported jobs.

        The code doesn't declare these: a task's job is stored when it is first needed. Under the
        name ``app``, they would be disabled as no longer in the code.
        """
        return f"{self.app}:tasks"


def read_dict(name: str) -> dict[str, Any]:
    """Return an optional setting of the project. Raises ConfigError if it is not a dict."""
    value = getattr(settings, name, {})
    if not isinstance(value, dict):
        raise ConfigError(f"the setting {name} must be a dict, not {type(value).__name__}")
    return value


def local_now() -> datetime:
    """Return the time in the current time zone; it is aware even if ``USE_TZ`` is off."""
    return timezone.now().astimezone(timezone.get_current_timezone())


def named() -> Named:
    """Return the names for this Django project.

    Several Django projects can share a database if each sets its own ``EVERBELL["project"]``.
    Raises ConfigError.
    """
    project = read_dict("EVERBELL").get("project", "default")
    app = "django" if project == "default" else f"django-{project}"
    names = Named(project=project, app=app)
    if not project or not LABEL.fullmatch(names.label):
        message = f"EVERBELL: `project` is {project!r}"
        raise ConfigError(message, hint="use letters, digits, and . _ -")
    return names


def load(*, may_connect: bool = True) -> Loaded:
    """Return Everbell's settings for this project. Raises ConfigError, StoreError.

    With PostgreSQL's option ``service``, the first call connects to find the database. A caller
    that only checks the settings passes ``may_connect=False``, and must not use ``database.url``.
    """
    # The first load shows what the user has set, in EVERBELL, the environment or a file. The
    # second adds the defaults for Django, which must not replace any of those settings.
    configured = _load_with({})
    if _names_server(configured) and named().project == "default":
        message = "EVERBELL names a database that other projects may use"
        raise ConfigError(message, hint='add "project": "NAME", a name for this Django project')

    defaults = _django_defaults(configured)
    test_url = under_test.database_url()
    derives_database = _is_unset(configured, "database.url") and not test_url
    if derives_database:
        defaults["database.url"] = database_url()
        if connection.vendor == "postgresql":
            note_from_django(defaults["database.url"])
    labels = [*configured.settings.node.labels, named().label]
    loaded = _load_with({**defaults, "node.labels": labels})
    loaded = replace(loaded, is_django=True, follows_django=derives_database)

    if test_url:
        return _for_tests(loaded, test_url)
    if may_connect and derives_database and _is_named_by_service():
        names = named()
        return with_database_in_use(loaded, names.project)
    return loaded


def has_own_database() -> bool:
    """Return False if the user has set ``database.url`` to a server, which others may share.

    Otherwise, the jobs are in the Django project's own PostgreSQL, in a file, or in memory.
    """
    return not _names_server(_load_with({}))


def _load_with(overrides: dict[str, Any]) -> Loaded:
    """Return what EVERBELL, the environment and a file set, with ``overrides`` on top."""
    entries = {name: value for name, value in read_dict("EVERBELL").items() if name != "project"}
    return load_settings(
        None,
        os.environ,
        entries | overrides,
        cwd=Path(getattr(settings, "BASE_DIR", ".")).absolute(),
        origin="EVERBELL",
        # Hosting platforms set PGHOST and REDISHOST for the application. But earlier releases
        # stored the jobs of a named project on those servers, and the jobs must not move.
        reads_pghost=named().project != "default",
    )


def _names_server(configured: Loaded) -> bool:
    return not configured.settings.database.url.startswith(("sqlite:", "memory:"))


def _django_defaults(configured: Loaded) -> dict[str, Any]:
    """Return the defaults that differ in a Django project, for settings that aren't set."""
    # `SCHEDULED_JOBS_EMAIL_SENDER` comes from pgeu-system, a Django application whose scheduler
    # Everbell can replace.
    sender = pgeu.read_settings(settings).get("notifications.sender", settings.DEFAULT_FROM_EMAIL)
    _, sender_address = parseaddr(sender)
    defaults = {
        "engine.max_workers": WORKERS,
        "log.format": "text",
        "notifications.sender": sender_address,
    }
    return {name: value for name, value in defaults.items() if _is_unset(configured, name)}


def _is_unset(configured: Loaded, name: str) -> bool:
    return configured.origins[name] == "default"


def _is_named_by_service() -> bool:
    """Return whether only PostgreSQL's service file has the name of the project's database."""
    database = connection.settings_dict
    is_postgres = connection.vendor == "postgresql"
    return is_postgres and not database["NAME"] and "service" in database["OPTIONS"]


def _for_tests(real: Loaded, url: str) -> Loaded:
    """Return the settings with a database for tests, and without the servers of the real jobs."""
    isolated = replace(
        real.settings,
        database=Database(url=url),
        cluster=Cluster(),
        redis=Redis(),
        notifications=replace(real.settings.notifications, heartbeat_url=""),
    )
    origins = {**real.origins, "database.url": under_test.SETTING}
    # A node records its database in the secrets file of this directory, if there is one.
    temporary = under_test.temporary_database()
    directory = str(temporary.directory) if temporary else real.directory
    return replace(real, settings=isolated, origins=origins, directory=directory, is_for_tests=True)


async def read_secrets(loaded: Loaded, *, create: bool = False) -> Secrets:
    """Return the secrets of the jobs' database; with ``create``, create a missing database.

    Normally, Everbell's own key is in the database itself. The keys that encrypt the values that
    jobs use come from Django's ``SECRET_KEY`` and ``SECRET_KEY_FALLBACKS``. If those are lost, jobs
    still run.

    A database that a standalone Everbell server has set up doesn't contain its key. That key must
    come from EVERBELL_SECRET_KEY or a secrets file. Raises ConfigError, StoreError.
    """
    temporary = under_test.temporary_database()
    if temporary is None:
        server_secrets = load_secrets(loaded.secrets_home, os.environ)
        if server_secrets is not None:
            return server_secrets
    elif not temporary.has_jobs and not create:
        # Tests get their temporary database, with its jobs, on first use, because most never need
        # it. `store_jobs` calls this function again with `create`, which skips this branch.
        await apps.get_app_config("everbell").store_jobs()
        temporary.has_jobs = True

    try:
        secrets = await read_or_create_key(loaded, create=create)
    except DatabaseMissing as error:
        hint: Text = Message(t"`{Do('migrate', 'manage.py')}` creates it")
        if loaded.settings.database.url.startswith("sqlite:"):
            # At a boot, the disk may be late. A new database would then take the mount's place.
            hint = Message(t"if its disk isn't mounted, mount it; otherwise {hint}")
        raise DatabaseMissing(error.statement, hint=missing_hint(loaded, None) or hint) from None
    except ConfigError as error:
        # The jobs were moved to another database, but DATABASES still leads to their old file.
        if loaded.follows_django and _is_moved_file(loaded.settings.database.url):
            hint = "name that database in DATABASES or, if only the jobs move, in EVERBELL"
            raise ConfigError(error.statement, hint=hint) from None
        raise
    return replace(secrets, encryption_keys=encryption_keys())


def encryption_keys() -> tuple[str, ...]:
    """Return the keys for stored values: that of ``SECRET_KEY``, then those of its fallbacks."""
    return tuple(
        salted_hmac("everbell.secrets", "", secret=django_key, algorithm="sha256").hexdigest()
        for django_key in (settings.SECRET_KEY, *settings.SECRET_KEY_FALLBACKS)
    )


def _is_moved_file(url: str) -> bool:
    """Return whether a URL names a SQLite file whose data `everbell migrate` has moved away."""
    scheme, _, path = url.partition(":///")
    facts = read_file_facts(Path(path)) if scheme == "sqlite" else None
    return facts is not None and facts.is_moved


def database_url() -> str:
    """Return the address of the project's PostgreSQL, or of a file beside its SQLite database.

    Raises ConfigError for other databases.
    """
    database = connection.settings_dict
    if connection.vendor == "postgresql":
        return _postgres_url(database)
    if connection.vendor == "sqlite":
        name = str(database["NAME"])
        if ":memory:" in name or "mode=memory" in name:
            return "memory:"
        path = Path(name).absolute()
        everbell_file = path.with_name(f"{path.stem}-everbell.sqlite3")
        return f"sqlite:///{everbell_file}"
    message = f"Everbell can't store its jobs in {connection.display_name}"
    hint = 'name a file: EVERBELL = {"database.url": "sqlite:////var/lib/shop/everbell.db"}'
    raise ConfigError(message, hint=hint)


def _postgres_url(database: dict[str, Any]) -> str:
    """Return the URL of a connection; HOST can be the directory of a socket, or be empty."""
    login = quote(str(database["USER"] or ""), safe="")
    if database["PASSWORD"]:
        login += ":" + quote(str(database["PASSWORD"]), safe="")
    options = database["OPTIONS"]
    query = {name: options[name] for name in _POSTGRES_OPTIONS if name in options}
    query |= {name.lower(): database[name] for name in ("HOST", "PORT") if database[name]}

    url = "postgresql://"
    if login:
        url += f"{login}@"
    # For the driver, even an empty path names a database, and overrides that of the service.
    if not _is_named_by_service():
        url += "/" + quote(str(database["NAME"] or ""), safe="")
    if query:
        url += "?" + urlencode(query, safe="/")
    return url


def mail_to() -> tuple[str, ...]:
    """Return the addresses in ``SCHEDULED_JOBS_EMAIL``.

    ``SCEDULED_JOBS_EMAIL`` works too, because pgeu-system's documentation has that misspelling.
    """
    addresses = pgeu.read_settings(settings).get("notifications.to", ())
    return tuple(addresses)
