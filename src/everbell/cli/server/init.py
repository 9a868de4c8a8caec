"""``everbell init``: sets up a directory with a configuration, secrets and a database."""

import os
import shlex
from pathlib import Path
from typing import Literal, NamedTuple
lazy import asyncio

import click

from everbell import presence
from everbell.bootstrap import left_behind
from everbell.cli.base import Command, State, state
from everbell.cli.messages import note, say
from everbell.compat import first_settings
from everbell.config.cross_checks import PARTS
from everbell.config.files import find_file
from everbell.config.loader import Loaded, load_settings, without_password
from everbell.config.secrets import (
    CliKey,
    Secrets,
    create_secrets,
    load_secrets,
    lost_secrets,
    new_secret_key,
    permission_note,
    save_cli_key,
    secrets_path,
)
from everbell.config.template import switch_reminders_on, write_config, write_database
from everbell.domain.errors import ConfigError, ConflictError
from everbell.domain.messages import Do, Message
from everbell.system import SystemEntropy
lazy from everbell.bootstrap.first_admin import create_first_admin
lazy from everbell.bootstrap.known_databases import database_exists
lazy from everbell.bootstrap.standalone import open_local_api, open_services
lazy from everbell.cli.api import Api, in_process, local_actor


def target_directory(directory: str | None) -> Path:
    """Return the directory to set up: the given one, else that of ``--config``, else this one.

    Creates it if it is missing. Raises ConfigError.
    """
    config_path = state().config
    home = Path(directory) if directory is not None else Path()
    if directory is None and config_path:
        home = Path(config_path).expanduser().parent
    try:
        home.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        message = f"can't create the directory {home}: {error.strerror or error}"
        raise ConfigError(message, hint="choose one that you can write to") from error
    return home


@click.command(cls=Command)
@click.argument("directory", required=False)
@click.option("--new", is_flag=True, help="Replace a lost database with an empty one.")
def init(directory: str | None, *, new: bool) -> None:
    """Set up a directory: configuration, secrets, database and an admin key.

    Everything that exists is kept, so you can run it again at any time. A lost database is not
    replaced by an empty one, unless you add --new.
    """
    home = target_directory(directory)
    # Under `manage.py everbell`, the Django project sets up its own database instead.
    if state().set_up_program(home, new=new):
        return
    loaded = set_up(state(), home, new=new)
    prefix = "" if home.absolute() == Path.cwd() else f"cd {shlex.quote(str(home))} && "
    option = ""
    found_file = find_file(home.absolute()) or old_config(home.absolute())
    if loaded.path and Path(loaded.path) != found_file:
        option = f" --config {shlex.quote(os.path.relpath(loaded.path, home))}"
    start = f"everbell start{option}" if option or prefix else Do("start")
    say(t"next: {prefix}{start}")


def old_config(home: Path) -> Path | None:
    """Return a directory's ``everbell.conf`` if it has no other settings; a new file hides it."""
    path = home / first_settings.CONFIG_FILE
    return path if presence.has_file(home, path.name) and find_file(home) is None else None


def _write_missing_config(home: Path, wanted: Path) -> tuple[Path, bool]:
    """Return a directory's configuration, and whether it is new. A new node gets ``wanted``."""
    suffix = wanted.suffix.lower()
    # Beside an existing node, the name is probably mistyped, and defaults must not take its place.
    has_node = find_file(home) is not None or presence.has_file(home, ".everbell")
    if has_node or wanted.parent != home or suffix not in {".toml", ".yml", ".yaml"}:
        return write_config(home, "short", force=False)
    form: Literal["short", "yaml"] = "short" if suffix == ".toml" else "yaml"
    return write_config(home, form, force=False, name=wanted.name)


class _ConfigFile(NamedTuple):
    path: Path | None
    """None = the settings come from ``everbell.conf``, or only from the environment, as in a
    read-only container."""
    is_new: bool


def _set_up_config(cli_state: State, home: Path) -> _ConfigFile:
    """Return the configuration file, and write it if it is missing. Raises ConfigError."""
    path = Path(cli_state.config).expanduser() if cli_state.config else home
    if not presence.is_file(path) and (old_file := old_config(home)):
        # Let the loader find this file, as it does at a start. If we named the file, a stale one
        # could replace the database that is in use.
        say(f"kept {old_file}")
        return _ConfigFile(None, is_new=False)
    is_written = False
    try:
        if not presence.is_file(path):
            path, is_written = _write_missing_config(home, path)
    except ConfigError as error:
        if cli_state.config:  # defaults must not take the place of a file that was named
            raise
        loaded = load_settings(None, os.environ, cli_state.overrides, cwd=home)
        has_database = loaded.origins["database.url"] != "default"
        if has_database and load_secrets(home, os.environ) is not None:
            say("using the settings in the environment")
            return _ConfigFile(None, is_new=False)
        hint = Message(t"{error.advice}, or set EVERBELL_DATABASE_URL and EVERBELL_SECRET_KEY")
        raise ConfigError(error.statement, hint=hint) from error
    say(f"{'wrote' if is_written else 'kept'} {path}")
    return _ConfigFile(path, is_written)


def set_up(cli_state: State, home: Path, *, new: bool = False) -> Loaded:
    """Create what is missing in a directory, and print it.

    Raises ConfigError, DatabaseMissing, StoreError, ConflictError (``new``, but there is a
    database).
    """
    # The configuration.
    config_file = _set_up_config(cli_state, home)
    path = config_file.path
    absolute_path = path.absolute() if path else None
    loaded = load_settings(absolute_path, os.environ, cli_state.overrides, cwd=home)
    url = loaded.settings.database.url
    secrets = load_secrets(loaded.secrets_home, os.environ)
    exists = database_exists(loaded)
    if new and exists:
        message = f"there is a database at {without_password(url)}"
        hint = (
            "leave out --new to keep it; to start without its jobs, stop all nodes and"
            " move it away first"
        )
        raise ConflictError(message, hint=hint)

    # The secrets. New ones wouldn't fit an existing database.
    if secrets is None and exists:
        raise lost_secrets(loaded.directory)
    if secrets is None:
        secrets = generate_secrets()
        secrets_file = create_secrets(loaded.secrets_home, secrets)
        say(f"wrote {secrets_file} (mode 0600)")
        # Only new secrets show that the installation is new. A container that gets them from its
        # environment writes a new file at each start, however old its database is.
        if path is not None and config_file.is_new:
            switch_reminders_on(path)
            loaded = load_settings(absolute_path, os.environ, cli_state.overrides, cwd=home)
        if url.startswith(("postgresql:", "postgres:")):
            note(
                "the database can't be used without the secret_key in that file; if this disk is"
                " temporary, as in a container, set EVERBELL_SECRET_KEY to that key"
            )
    else:
        secrets_file = secrets_path(loaded.secrets_home)
        in_file = secrets_file.exists()
        say(f"kept {secrets_file}" if in_file else "using the secrets in the environment")
        if warning := permission_note(loaded.secrets_home):
            note(warning)

    # The database, which is created on the way to its admin key. If it is missing although the
    # secrets list an earlier one, it may be lost, so it takes --new to create an empty one.
    if url != "memory:":
        create = exists or new or not secrets.databases
        set_up_admin(loaded, secrets, create=create)

    # `everbell start` refuses to start a new cluster in a directory whose old database still has
    # jobs. With --new, the user has chosen to start without them, so record that.
    if new and loaded.settings.cluster.members:
        left_behind.record_choice(loaded, url)
    if not exists and url.startswith("sqlite:") and os.environ.get("DATABASE_URL"):
        note(
            "created a SQLite file, which is lost if this disk is temporary; Everbell doesn't read"
            " DATABASE_URL, so set EVERBELL_DATABASE_URL to use PostgreSQL"
        )

    # If options gave the database's address or login, later commands need them too.
    flags = {part: cli_state.overrides.get(f"database.{part}") for part in PARTS}
    parts = {part: value for part, value in flags.items() if value}
    if parts and path and write_database(path, parts):
        say(f"stored the database's address and login in {path} (mode 0600), for commands here")
    return loaded


def set_up_admin(loaded: Loaded, secrets: Secrets, *, create: bool) -> None:
    """Create and print an admin credential, unless the database has any credential.

    ``create`` is about the database: if that is missing, create it. Otherwise that raises
    DatabaseMissing.
    """

    async def create_key() -> CliKey | None:
        async with open_services(loaded, secrets, create=create, upgrade=note) as services:
            return await create_first_admin(services, local_actor())

    admin_key = asyncio.run(create_key())
    if admin_key is None:
        return
    file = secrets_path(loaded.secrets_home)
    where = "shown only once"
    if file.exists():
        save_cli_key(loaded.secrets_home, admin_key)
        where = f"stored in {file.name} for commands here"
    say(f"created an admin credential ({where}):")
    click.echo(f"api_key     {admin_key.api_key}")
    click.echo(f"api_secret  {admin_key.api_secret}")


def generate_secrets() -> Secrets:
    """Return new random secrets."""
    entropy = SystemEntropy()
    return Secrets(
        secret_key=new_secret_key(entropy.token_bytes(32)),
        auth_username="node-" + entropy.token_bytes(4).hex(),
        auth_password=entropy.token_bytes(24).hex(),
    )


def open_api(loaded: Loaded, secrets: Secrets) -> Api:
    """Upgrade the database of some settings, and return its API; the caller closes it."""
    return Api(in_process(open_local_api(loaded, secrets, upgrade=note)))
