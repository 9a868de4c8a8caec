"""The rule that Everbell never uses another database without naming the one that it leaves behind.

Suppose that a node has its jobs in ``everbell.db``, and the user points ``database.url`` at
PostgreSQL without running ``everbell migrate``. The node would start empty, and the jobs would
silently stop. They are *left behind*. To notice that, we look for the usual SQLite files in the
directory, and read the *record*: a small file that names the database that its node used last.

The old database may also just be obsolete. We can't tell, so most cases only get a warning. Two
are refused: the first start of a new cluster, and a command on a file that the node doesn't use.
"""

import logging
from collections.abc import Callable
from pathlib import Path
from shlex import quote
from typing import NamedTuple

from everbell import presence
from everbell.config.file_facts import read_file_facts
from everbell.config.last_database import LastDatabase, read_last_database, write_last_database
from everbell.config.loader import Loaded, without_password
from everbell.config.secrets import Secrets, secrets_path
from everbell.config.service import LAST_DATABASE
from everbell.domain.errors import ConfigError
from everbell.domain.messages import Do, Message, Text
lazy from everbell.stores.sqlite.presence import Presence

log = logging.getLogger(__name__)

DEFAULT_FILE = "everbell.db"
_USUAL_FILES = (DEFAULT_FILE, "*-everbell.sqlite3")
"""The files that are found without a record. The second name is that of a Django project."""
_MEMBER_URL_START = "rqlite://127.0.0.1:"
"""With ``cluster.members``, ``database.url`` is set to this, and the port of the local rqlite."""
_NAME_IT = "set database.url in everbell.toml, or EVERBELL_DATABASE_URL, as for the node"
SET_SCHEMA_ASIDE = Message(
    t"set Everbell's jobs in PostgreSQL aside with `ALTER SCHEMA everbell RENAME TO"
    t" everbell_unused` in `{Do('dbshell', 'manage.py')}`"
)
"""Makes room for a move into a Django project's own database, and deletes nothing."""
_warned: set[tuple[str, str, str]] = set()
"""A process can open its database several times, but warns once."""


class LeftBehind(NamedTuple):
    """Another database that has, or may have, the jobs of a directory."""

    url: str
    file: Path | None
    """None = it is on a server, which isn't asked, because its password is unknown."""

    @property
    def problem(self) -> str:
        """What is wrong if a node uses a database other than this one."""
        return f"the jobs and alerts in {self.file or self.url} weren't moved"

    def migrate_command(self, loaded: Loaded) -> str:
        """Return the command that moves its data to the configured database, if that is empty."""
        command = f"`{_program(loaded)} migrate --from {quote(self.url)}`"
        return f"{command}, with its password" if "***" in self.url else command

    def advice(self, loaded: Loaded) -> str:
        """Return what to do if the configured database has data too."""
        record = Path(loaded.directory, LAST_DATABASE)
        forget = "move that file away once no node uses it" if self.file else f"delete {record}"
        return f"to run them, use that database again; if they are obsolete, {forget}"


def find(loaded: Loaded, secrets: Secrets | None, own_id: str = "") -> LeftBehind | None:
    """Return another database of this directory that may still have jobs; None = there is none.

    ``own_id`` is the id stored in the configured database; "" = unknown.
    """
    url = _own_url(loaded)
    if url == "memory:" or loaded.is_for_tests:
        return None
    own_file = _file(loaded, url)
    for other_url, recorded_id in _known_databases(loaded, secrets).items():
        file = _file(loaded, other_url)
        if other_url == url or (file is not None and file == own_file):
            continue
        other_id = recorded_id

        # A file can be checked: skip it if it is gone, was migrated, or has no jobs.
        if file is not None:
            facts = read_file_facts(file)
            if facts is None or facts.is_moved or not facts.has_jobs:
                continue
            other_id = facts.database_id
        is_same_data = bool(own_id) and other_id == own_id  # a new address, or a restored backup
        if not is_same_data:
            return LeftBehind(other_url, file)
    return None


def _known_databases(loaded: Loaded, secrets: Secrets | None) -> dict[str, str]:
    """Return the ids of a directory's databases by URL, the most recent first; "" = unknown."""
    known = {}
    if last := read_last_database(loaded.directory):
        known[last.url] = last.id
        if last.left_behind:
            known[last.left_behind] = ""
    elif secrets and secrets.databases:
        # Earlier releases wrote no record, but the secrets list the URLs in the order of their
        # first use. If the configured URL isn't among them, the setting has changed.
        is_new_url = not secrets.database_id(loaded.settings.database.url)
        if is_new_url:
            newest_url = list(secrets.databases)[-1]
            known[without_password(newest_url)] = secrets.databases[newest_url]
    for file in _usual_files(loaded):
        known.setdefault(f"sqlite:///{file.name}", "")
    return known


def find_beside_existing(loaded: Loaded, secrets: Secrets | None, own_id: str) -> LeftBehind | None:
    """Like ``find``, for a configured database that already existed.

    If the program's code names its own SQLite file, another file isn't reported: it probably
    belongs to another program in the same directory.
    """
    other = find(loaded, secrets, own_id)
    return None if other and other.file and _names_own_file(loaded) else other


def _names_own_file(loaded: Loaded) -> bool:
    """Return whether a program's code names its file. Such programs can share a directory."""
    # Settings that a Python program passes have the origin "flag", like command-line options.
    # "EVERBELL" is the setting in a Django project.
    is_in_code = loaded.origins["database.url"] in {"flag", "EVERBELL"}
    return is_in_code and _file(loaded, _own_url(loaded)) is not None


def warn(loaded: Loaded, secrets: Secrets, own_id: str, *, is_new: bool) -> LeftBehind | None:
    """Log and return what an opened database leaves behind. ``is_new``: it was just created."""
    url = _own_url(loaded)
    other = (find if is_new else find_beside_existing)(loaded, secrets, own_id)
    if other is None:
        # Without a secrets file, the key came from elsewhere, as is usual in a container. The
        # default file is then likely to vanish with the container.
        has_only_key = not secrets_path(loaded.secrets_home).exists()
        if is_new and has_only_key and loaded.origins["database.url"] == "default":
            log.warning(
                "created an empty database in %s; to share it between releases or containers,"
                " set EVERBELL_DATABASE_URL",
                _file(loaded, url),
            )
        return None

    advice: Text = other.advice(loaded)
    if is_new:
        steps: Text = "stop all nodes, name an empty database"
        if loaded.follows_django and url.startswith("postgres"):
            steps = Message(t"stop the runners and the web server, {SET_SCHEMA_ASIDE}")
        advice += Message(t"; to move them, {steps}, and run {other.migrate_command(loaded)}")
    if (loaded.directory, url, other.url) not in _warned:
        _warned.add((loaded.directory, url, other.url))
        log.warning("using %s, but %s, so they don't run here; %s", url, other.problem, advice)
    return other


def record_start(loaded: Loaded, own_id: str, other: LeftBehind | None) -> None:
    """Record the database of a node that starts, and ``other``, which it leaves behind."""
    # Once the record names another database, commands on `everbell.db` are refused. That would be
    # wrong if two programs share this directory, and that file has the other program's jobs.
    if _names_own_file(loaded) and _default_file_has_other_jobs(loaded, own_id):
        return

    # Suppose that a node went from database A to B, was warned, and is now back on A. It leaves B
    # behind, but only because the user has followed our advice. So don't keep B in the record,
    # which would repeat the warning at each start.
    url = _own_url(loaded)
    last = read_last_database(loaded.directory)
    has_returned = last is not None and last.left_behind == url
    left_url = "" if other is None or has_returned else other.url
    _record(loaded, LastDatabase(url, own_id, left_behind=left_url))


def _default_file_has_other_jobs(loaded: Loaded, own_id: str) -> bool:
    """Return whether ``everbell.db`` has jobs that weren't moved, and isn't ours or a copy."""
    facts = read_file_facts(Path(loaded.directory, DEFAULT_FILE))
    if facts is None or facts.is_moved:
        return False
    return facts.has_jobs and facts.database_id != own_id


def record_choice(loaded: Loaded, url: str) -> None:
    """Record the database that a person has chosen, for example to start empty."""
    _record(loaded, LastDatabase(without_password(url)))


def record_restore(loaded: Loaded) -> None:
    """Record a restored database. Without a record, this may be a drill beside the real one."""
    if read_last_database(loaded.directory):
        record_choice(loaded, loaded.settings.database.url)


def record_move(loaded: Loaded, source_url: str, target_url: str) -> None:
    """Record the target of `migrate`, unless neither database belongs to this directory."""
    last = read_last_database(loaded.directory)
    urls = {without_password(source_url), without_password(target_url)}
    if _own_url(loaded) in urls or (last is not None and last.url in urls):
        # The id moves with the data, and identifies it if the node spells the URL differently.
        source_file = _file(loaded, source_url)
        facts = read_file_facts(source_file) if source_file else None
        recorded_id = last.id if last and last.url == without_password(source_url) else ""
        database_id = facts.database_id if facts else recorded_id
        _record(loaded, LastDatabase(without_password(target_url), database_id))


def _record(loaded: Loaded, new: LastDatabase) -> None:
    """Write the record, unless the directory has none and needs none."""
    if loaded.is_for_tests:
        return

    # Most directories only ever use `everbell.db`, or Django's file. We find those by their names,
    # so they need no record. An existing one is always updated, or it would name the old database.
    usual_files = [file.resolve() for file in _usual_files(loaded)]
    is_found_by_name = _file(loaded, new.url) in usual_files
    needs_record = not is_found_by_name or bool(new.left_behind)
    if needs_record or read_last_database(loaded.directory):
        write_last_database(loaded.directory, new)


def missing_hint(loaded: Loaded, secrets: Secrets | None) -> Text:
    """Return what to do if the configured database is missing, but another has the jobs, or ""."""
    # If the secrets know this URL, its database existed and is lost. The user then needs advice on
    # restoring it, which the caller gives, and not on moving jobs.
    was_lost = secrets is not None and secrets.database_id(loaded.settings.database.url)
    other = None if was_lost else find(loaded, secrets)
    if other is None:
        return ""
    if loaded.origins["database.url"] == "default":
        return f"the node here last used {other.url}; {_NAME_IT}"
    steps: Text = other.migrate_command(loaded)
    if loaded.settings.cluster.members:
        steps = Message(t"`{Do('start --database-only')}` on each machine, and then here {steps}")
    return Message(
        t"{other.problem}; if the new setting is a mistake, correct it; to move them, stop all"
        t" nodes, and run {steps}; to start without them, run `{_program(loaded)} init --new`"
    )


def refuse_founding(loaded: Loaded, secrets: Secrets) -> None:
    """Raise ConfigError if the first start of a cluster's member would leave jobs behind."""
    # The record already names the cluster if the user has run `migrate` or `init --new`.
    last = read_last_database(loaded.directory)
    is_chosen = last is not None and last.url == _own_url(loaded)

    # If the secrets list a member's URL, the cluster exists already. Either they are a copy of a
    # member's, with which a new node joins, or this node has been a member.
    is_joining = any(url.startswith(_MEMBER_URL_START) for url in secrets.databases)
    if not is_chosen and not is_joining and (hint := missing_hint(loaded, secrets)):
        raise ConfigError("the new cluster would have none of this node's jobs", hint=hint)


def refuse_unused_default(loaded: Loaded, on_warning: Callable[[str], None]) -> None:
    """Raise ConfigError if a command would use the default file, but the node here doesn't.

    If the node's file no longer exists, only warn: it may be on a volume that isn't mounted.
    """
    if loaded.origins["database.url"] != "default":
        return
    last = read_last_database(loaded.directory)
    file = Path(loaded.directory, DEFAULT_FILE).resolve()
    if last is None or _file(loaded, last.url) == file:
        return

    if Presence(str(file)).has_node():
        return  # a node is running on the default file, whatever the record says
    facts = read_file_facts(file)
    if facts is not None and facts.is_moved:
        return  # opening the file fails, and that error says where the data went
    forget = f"if that database is obsolete, delete {Path(loaded.directory, LAST_DATABASE)}"
    last_file = _file(loaded, last.url)
    # A file in another user's directory may well exist.
    if last_file and not presence.is_unknown(last_file) and not presence.exists(last_file):
        on_warning(f"the node here last used {last.url}, which no longer exists; {forget}")
        return
    hint = f"{_NAME_IT}; {forget}"
    if facts is not None:
        hint += f"; to use the file anyway, set that variable to sqlite:///{DEFAULT_FILE}"
    raise ConfigError(f"no database is named, but the node here last used {last.url}", hint=hint)


def of_directory(loaded: Loaded) -> LeftBehind | None:
    """Return the database that has, or may have, this directory's jobs; None = there is none.

    ``service install`` warns about it, because the service starts empty in a directory of its own.
    If the settings name no database, the record says which one the node here used.
    """
    last = read_last_database(loaded.directory)
    is_named = loaded.origins["database.url"] != "default"
    url = last.url if last and not is_named else _own_url(loaded)
    file = _file(loaded, url)
    if file is None:
        return None if url == "memory:" else LeftBehind(url, None)
    facts = read_file_facts(file)
    return LeftBehind(url, file) if facts and facts.has_jobs and not facts.is_moved else None


def _program(loaded: Loaded) -> str:
    return "manage.py everbell" if loaded.is_django else "everbell"


def _own_url(loaded: Loaded) -> str:
    return without_password(loaded.settings.database.url)


def _usual_files(loaded: Loaded) -> list[Path]:
    return [file for name in _USUAL_FILES for file in sorted(Path(loaded.directory).glob(name))]


def _file(loaded: Loaded, url: str) -> Path | None:
    scheme, _, name = url.partition(":///")
    return Path(loaded.directory, name).resolve() if scheme == "sqlite" else None
