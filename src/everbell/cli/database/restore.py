"""``everbell restore``, for an SQLite file or an rqlite cluster, and after ``pg_restore``.

``everbell restore nightly.db`` checks that file, shows what nodes would start from it, and asks for
confirmation. It then prepares a copy of the file, and swaps that copy in. PostgreSQL is restored
with its own tools, and ``--after-pg-restore`` only does the preparing.

``domain.database.restore_relation`` decides whether nodes may start on the result,
``usecases.database.revocations`` what stays revoked, and ``usecases.database.done_work`` which runs
aren't repeated.
"""

import asyncio
import os
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import click
import msgspec

from everbell import presence
from everbell.bootstrap import left_behind
from everbell.cli.advice import WITH_APP
from everbell.cli.api import local_actor
from everbell.cli.base import Command, state, yes_option
from everbell.cli.database.backup import require_parent
from everbell.cli.messages import confirm, note, plain, say, warn
from everbell.cli.output import Column, count, local_time, print_record
from everbell.cli.progress import progress
from everbell.cli.server.init import open_api
from everbell.config.loader import Loaded
from everbell.config.secret_files import read_variable
from everbell.config.secrets import (
    FILE_NAME,
    Secrets,
    load_secrets,
    read_secrets_file,
    require_secrets,
    secrets_path,
    update_copy,
    write_private,
)
from everbell.config.service import installed_config
from everbell.domain.amounts import some
from everbell.domain.database.restore_relation import COPY_HINT, COPY_PROBLEM, Relation
from everbell.domain.errors import (
    ConfigError,
    ConflictError,
    NotFoundError,
    StoreCorrupt,
    StoreError,
    UsageError,
)
from everbell.domain.messages import Do, Message, Text
from everbell.domain.secrets.secrets import key_check, key_id
from everbell.shapes.times import iso
from everbell.system import SystemClock
lazy from everbell.bootstrap import replaced, restoring
lazy from everbell.bootstrap.copies import RestoreTarget, database_copy, restore_target
lazy from everbell.bootstrap.replaced import Replaced, with_database
lazy from everbell.bootstrap.restoring import Restarts
lazy from everbell.bootstrap.storage import database_copies
lazy from everbell.domain.work.each_slot import as_planned
lazy from everbell.usecases.database.done_work import Outlook
lazy from everbell.usecases.database.restoring import AgentCommand
lazy from everbell.usecases.database.revocations import Access

RESTORED: list[Column] = [
    ("BACKUP", "file"),
    ("DATABASE", "database"),
    ("KEPT", "kept"),
    ("JOBS", "jobs"),
    ("RUNS", "runs"),
    ("LAST SLOT", "last_slot"),
    ("COPY", "copy"),
    ("ON HOLD", "held"),
]

_NAMED = 20
"""How many credentials or jobs a line names."""
_POLICIES = {
    "skip": "all missed runs are skipped (misfire `skip`)",
    "latest": "the latest missed run starts, if it is not too old (misfire `latest`)",
    "all": "the missed runs start, up to max_catch_up (misfire `all`)",
}


class _Options(NamedTuple):
    """The options that all kinds of restore share."""

    held: bool
    skip: Sequence[str]
    activate: bool
    replaces: str | None
    dry_run: bool
    yes: bool

    @property
    def activates(self) -> bool:
        return self.activate or self.replaces is not None


@click.command(cls=Command)
@click.argument("file", required=False)
@click.option(
    "--after-pg-restore",
    is_flag=True,
    help="Instead of FILE: prepare a PostgreSQL database that you have restored.",
)
@click.option(
    "--activate",
    is_flag=True,
    help="Let nodes start on a copy, because the original has stopped. Needs no FILE.",
)
@click.option(
    "--replaces",
    metavar="URL",
    help="Activate, and keep the runs and revocations of this previous PostgreSQL or SQLite URL.",
)
@click.option(
    "--skip",
    metavar="JOB",
    multiple=True,
    help="Neither repeat nor catch up runs of this job. Repeatable.",
)
@click.option("--hold", "held", is_flag=True, help="Start no runs until you release the hold.")
@click.option("--with-secrets", is_flag=True, help="Also restore FILE.everbell.")
@click.option("--dry-run", is_flag=True, help="Check FILE and show what would happen.")
@yes_option
def restore(file: str | None, *, after_pg_restore: bool, with_secrets: bool, **given: Any) -> None:
    """Replace the database with the backup FILE. Stop all nodes first, except with rqlite.

    The old database is kept in the same directory. The job that made the backup is skipped.
    Unless the backup replaces its own or a damaged database, the result is a copy, on which no node
    starts until --activate.
    """
    options = _Options(**given)
    has_both = file is not None and after_pg_restore
    has_neither = file is None and not after_pg_restore
    if has_both or (has_neither and not options.activate):
        hint = "to let nodes start on a restored copy, give only --activate"
        raise UsageError("give either FILE or --after-pg-restore", hint=hint)
    if file is not None:
        _restore_file(file, options, with_secrets=with_secrets)
    elif with_secrets:
        raise UsageError("--with-secrets needs FILE", hint="copy .everbell here yourself")
    elif after_pg_restore:
        _prepare_postgres(options)
    else:
        _activate(options)


def _activate(options: _Options) -> None:
    """Let nodes start on the copy that an earlier restore has left."""
    if options.held or options.skip:
        hint = Message(t"to pause the jobs of a copy, run `{Do('hold all')}` first")
        raise UsageError("--hold and --skip need FILE or --after-pg-restore", hint=hint)
    loaded = state().load_here("restore", own=True)
    secrets = _program_secrets(loaded) or require_secrets(loaded.secrets_home, os.environ)
    previous = _read_previous(options, loaded)
    if previous is not None:
        asyncio.run(replaced.refuse_nodes(loaded))
    if options.dry_run:
        is_marked = asyncio.run(restoring.is_copy(loaded))
        was_copy = is_marked or asyncio.run(restoring.has_running_original(loaded))
        say("this copy would be activated" if was_copy else "this database is already active")
        return

    _carry_over(loaded, secrets, previous)
    if source := _previous_database(options, loaded):
        _carry_work(loaded, secrets, source)
    was_copy = asyncio.run(restoring.activate(loaded, secrets, local_actor()))
    if state().form != "table":
        print_record({"data": {"copy": False}}, RESTORED[-2:-1])
    if not was_copy:
        say("this database is already active")
        return
    say("database activated")
    if previous is None:
        note("access that the original has revoked since the backup may work again")
    say(t"next: {Do('start')}{WITH_APP}")


def _prepare_postgres(options: _Options) -> None:
    """Prepare a restored PostgreSQL database for nodes, after showing what they would start."""
    loaded = state().load_here("restore", own=True)
    if not loaded.settings.database.url.startswith("postgres"):
        raise UsageError("the database isn't PostgreSQL", hint=t"use `{Do('restore FILE')}`")
    secrets = _program_secrets(loaded) or require_secrets(loaded.secrets_home, os.environ)
    with progress("checking that no node is running"):
        restarts = asyncio.run(restoring.examine_postgres(loaded, secrets))
    previous = _read_previous(options, loaded)
    is_copy = not options.activates
    held = options.held
    skipped_ids = _skipped_ids(loaded, restarts, options.skip)
    outlook = _foresee(loaded, _previous_database(options, loaded))
    _show_done_work(outlook, held=held)
    _show_restarts(_remaining(restarts, outlook), skipped_ids)
    _show_access(is_carried=previous is not None, is_copy=is_copy)
    _show_agents(on_agents=())
    if options.dry_run:
        return

    confirm("Raise the fencing token and the next ids, and prepare the database?", yes=options.yes)
    previous = _read_previous(options, loaded)  # it may have changed during the question
    # Raise the ids first, because the hold and its audit entry need new ones.
    asyncio.run(restoring.recover_postgres(loaded, secrets, upgrade=note))
    source = _previous_database(options, loaded)
    _prepare(loaded, secrets, options, skipped_ids, source, previous=previous)
    if state().form != "table":
        print_record({"data": {"copy": is_copy, "held": held}}, RESTORED[-2:])
    _show_next_step(needs_start=True, held=held, is_copy=is_copy)


def _restore_file(file: str, options: _Options, *, with_secrets: bool) -> None:
    """Replace the database with a backup, after showing what nodes would start from it."""
    loaded = state().load_here("restore", own=True)
    backup = Path(file).expanduser().absolute()
    of_backup = _with_file(loaded, backup)
    database = restore_target(loaded)
    target = database.path
    require_parent(target)
    now_us = SystemClock().now_us()

    # 1. Check the backup, and find its secrets. They come from FILE.everbell with --with-secrets,
    # from the backup itself for a Django project, or else from this installation.
    with progress("checking the backup"):
        content = database_copies.examine(backup, now_us)
        database_copies.refuse_in_use(backup)
    program_secrets = None if with_secrets else _program_secrets(of_backup)
    secrets = program_secrets or _secrets_for(
        loaded, backup, content.secret_check, with_secrets=with_secrets
    )
    skipped_ids = _skipped_ids(of_backup, content.restarts, options.skip)

    # 2. Inspect the current database. `release` raises ConflictError if its file is in use, so a
    # dry run reports that too. It returns the last ids and fencing token, which the restored
    # database must not issue again; None = they are unknown.
    on_agents = asyncio.run(restoring.commands_on_agents(loaded)) if database.exists() else []
    released = database.release()
    old = _free_name(target, now_us)
    previous = _read_previous(options, loaded, of_backup)
    current = _examine_replaced(loaded, of_backup, database)
    is_copy = current.relation.gives_copy and database.can_be_copy and not options.activates

    # 3. Show what will happen, and ask.
    own_database = loaded if current.relation is Relation.OWN else None
    source = _previous_database(options, loaded) or own_database
    outlook = _foresee(of_backup, source)
    _show_plan(content, outlook, skipped_ids, held=options.held)
    _show_access(is_carried=previous is not None or current.access is not None, is_copy=is_copy)
    _show_agents(on_agents)
    if not content.key_ids.issubset(map(key_id, secrets.keys_of_values)):
        _show_missing_key(is_djangos=program_secrets is not None)
    has_old_database = database.exists()
    if has_old_database:
        _warn_of_other_installation(loaded, program_secrets)
        say(f"{database.name} will be kept as {old.name}")
    if options.dry_run:
        return
    confirm(f"Replace {database.name} with {file}?", yes=options.yes)
    # Access may have been revoked during the question, above all on a cluster's running nodes.
    previous = _read_previous(options, loaded, of_backup)
    latest = _examine_replaced(loaded, of_backup, database)
    if latest.relation is not current.relation:
        raise ConflictError(f"{database.name} has changed meanwhile", hint="try again")

    # 4. Prepare a copy of the backup, and swap it in only when it is ready.
    with ExitStack() as cleanups:
        cleanups.callback(database_copies.remove_staged_files, target)
        try:
            with progress("copying the backup"):
                staged = database_copies.stage(backup, target, released)
            new = _with_file(loaded, staged)
            if source is loaded and not database.needs_start:
                source = cleanups.enter_context(_held_cluster(loaded, secrets, target.parent))
            _prepare(
                new,
                secrets,
                options,
                skipped_ids,
                source,
                previous=previous,
                replaced=latest.access,
            )
            asyncio.run(restoring.set_mark(new, secrets, is_copy=is_copy))
        except KeyboardInterrupt:
            say(f"{database.name} was not replaced")
            raise
        with progress("replacing the database"):
            database.replace(staged, old)
    left_behind.record_restore(loaded)

    if with_secrets:
        _install_secrets(loaded, backup, secrets, now_us)

    shown: dict[str, Any] = {
        "file": str(backup),
        "database": database.name,
        "kept": str(old) if has_old_database else None,
        "jobs": content.jobs,
        "runs": content.runs,
        "last_slot": iso(content.last_slot_us),
        "copy": is_copy,
        "held": options.held,
    }
    print_record({"data": shown}, RESTORED)
    needs_start = database.needs_start or not has_old_database
    _show_next_step(needs_start=needs_start, held=options.held, is_copy=is_copy)


@contextmanager
def _held_cluster(loaded: Loaded, secrets: Secrets, directory: Path) -> Iterator[Loaded]:
    """Hold the jobs of a running cluster, and yield a snapshot. A failure ends the hold."""
    hold_id = asyncio.run(restoring.hold_cluster(loaded, secrets))
    try:
        with database_copy(loaded, directory) as snapshot:
            yield _with_file(loaded, snapshot)
    except BaseException:
        if hold_id is not None:
            asyncio.run(restoring.release_cluster(loaded, secrets, hold_id))
        raise


def _install_secrets(loaded: Loaded, backup: Path, secrets: Secrets, now_us: int) -> None:
    """Install the backup's secrets. If the current .everbell differs, keep it under a new name."""
    path = secrets_path(loaded.secrets_home)
    data = _secrets_of(backup).read_bytes()
    if presence.exists(path) and path.read_bytes() != data:
        # Not a rename: the new file gets the owner of the one that it replaces.
        database_copies.link_file(path, _free_name(path, now_us))
    # An SQLite file may have its own copy of the secrets beside it, which must change too. This
    # comes first, because `update_copy` compares that copy with the old .everbell.
    update_copy(loaded.secrets_home, read_secrets_file(_secrets_of(backup)) or secrets)
    write_private(path, data, replace=True)


def _skipped_ids(of_backup: Loaded, restarts: Restarts, skip: Sequence[str]) -> set[int]:
    """Return the ids of the jobs whose runs must be neither repeated nor caught up.

    These are the jobs of ``--skip``, and the ``makers``: the jobs that were making this backup.
    Their runs are still active in it, and repeating one could overwrite a newer backup.

    Raises NotFoundError, and UsageError if several projects have a job with a given name.
    """
    skipped_ids = set(restarts.makers)
    for key, job_ids in asyncio.run(restoring.ids_by_key(of_backup, skip)).items():
        if not job_ids:
            hint = "without --skip, --dry-run names the jobs that would start"
            raise NotFoundError(f"the backup has no job `{plain(key)}`", hint=hint)
        if len(job_ids) > 1:
            hint = f"give an id instead: {', '.join(map(str, job_ids))}"
            raise UsageError(f"several projects have a job named `{plain(key)}`", hint=hint)
        skipped_ids.update(job_ids)

    # A job that runs on each machine has one copy per machine. `originals` maps each copy to it.
    copy_ids = {copy_id for copy_id, job_id in restarts.originals.items() if job_id in skipped_ids}
    return skipped_ids | copy_ids


def _show_next_step(*, needs_start: bool, held: bool, is_copy: bool) -> None:
    if is_copy:
        say(t"{COPY_PROBLEM}; `{Do('job list')}` reads it")
        say(t"next: {COPY_HINT}")
        return
    text = (
        Message(t"next: {Do('start')}{WITH_APP}") if needs_start else "the nodes continue with it"
    )
    if held:
        text += Message(t", then `{Do('hold list')}`")
    say(text)


def _secrets_of(backup: Path) -> Path:
    """Return the path of FILE.everbell, which ``everbell backup --with-secrets`` writes."""
    return backup.with_name(backup.name + FILE_NAME)


def _program_secrets(loaded: Loaded) -> Secrets | None:
    """Return the secrets of a Django project that keeps its secret key in its database.

    None = this isn't Django, a file or the environment has the key, or the database has no key.
    """
    encryption_keys = state().encryption_keys()
    if not encryption_keys or load_secrets(loaded.secrets_home, os.environ):
        return None
    key = asyncio.run(restoring.stored_key(loaded))
    return Secrets(secret_key=key, encryption_keys=encryption_keys) if key else None


def _warn_of_other_installation(loaded: Loaded, of_backup: Secrets | None) -> None:
    """Warn if a Django project's current database has another secret key than the backup.

    ``of_backup`` is the backup's ``_program_secrets``. If it is None, the key came from a file or
    the environment, and ``_secrets_for`` has checked it.
    """
    if of_backup is None:
        return
    with suppress(ConfigError, StoreError):  # the database may be damaged
        if _program_secrets(loaded) != of_backup:
            warn("this backup was made from another database; check that it is this project's")


def _show_missing_key(*, is_djangos: bool) -> None:
    if is_djangos:
        note("this SECRET_KEY can't decrypt all secrets in the backup, so their jobs will fail")
        say("hint: add the SECRET_KEY from the time of the backup to SECRET_KEY_FALLBACKS")
    else:
        note("this .everbell can't decrypt all secrets in the backup, so their jobs will fail")
        say(t"hint: use the .everbell from after the last `{Do('secret rekey')}`")


def _secrets_for(loaded: Loaded, backup: Path, check: str, *, with_secrets: bool) -> Secrets:
    """Return the secrets that the backup was made with. Raises ConfigError.

    ``check`` is the backup's fingerprint of its secret key; "" = it has none.
    """
    secrets_copy = _secrets_of(backup)
    if with_secrets:
        secrets = read_secrets_file(secrets_copy)
        if secrets is None:
            hint: Text = Message(t"`{Do('backup --with-secrets')}` creates it")
            raise ConfigError(f"{secrets_copy} is missing", hint=hint)
        # The variable overrides the file's key, so the backup may have been made with it instead.
        overriding_key = read_variable(os.environ, "EVERBELL_SECRET_KEY")
        if overriding_key and check == key_check(overriding_key.encode()):
            secrets = msgspec.structs.replace(secrets, secret_key=overriding_key)
    else:
        if load_secrets(loaded.secrets_home, os.environ) is None and presence.exists(secrets_copy):
            hint = "add --with-secrets: they are next to the backup"
            raise ConfigError(f"no secrets in {loaded.directory}", hint=hint)
        if loaded.path is None:
            path = installed_config(Path(loaded.directory), os.environ)
            if path:
                hint = f"to replace the database of this machine's service, add --config {path}"
                raise ConfigError(f"there is no node in {loaded.directory}", hint=hint)
        secrets = require_secrets(loaded.secrets_home, os.environ, backup)

    if check and check != key_check(secrets.key):
        hint = "restore the .everbell that belongs to it"
        if presence.exists(secrets_copy) and not with_secrets:
            hint = f"add --with-secrets to use {secrets_copy}"
        raise ConfigError(f"{backup} was made with another secret key", hint=hint)
    return secrets


def _free_name(target: Path, now_us: int) -> Path:
    """Return an unused name for keeping ``target``: NAME.before-restore-TIME."""
    now = iso(now_us) or ""
    stamp = now.replace(":", "").replace("-", "")[: len("YYYYMMDDTHHMMSS")]
    for number in range(1000):
        suffix = f"-{number}" if number else ""
        path = target.with_name(f"{target.name}.before-restore-{stamp}{suffix}")
        if not path.exists():
            return path
    raise ConfigError(f"too many old databases next to {target}", hint="remove some")


def _show_plan(
    content: database_copies.Content, outlook: Outlook | None, skipped_ids: set[int], *, held: bool
) -> None:
    """Say what the backup contains, and what happens to its missed and unfinished runs."""
    say(f"the backup contains {count(content.jobs, 'job')} and {count(content.runs, 'run')}")
    last = local_time(iso(content.last_slot_us) or "", None)
    say(f"its last run is from {last}" if last else "its ledger is empty")
    late_counts = content.waiting
    active_count = content.active
    if outlook is not None:
        late_counts = Counter(as_planned(job.definition).misfire.policy for job in outlook.late)
        active_count = len(outlook.active)
    for policy, jobs in sorted(late_counts.items()):
        if held:
            then = "you decide when you release the hold"
        else:
            then = "when a node starts, " + _POLICIES.get(policy, f"misfire `{policy}` decides")
        say(f"  {count(jobs, 'job')} with runs missed since then: {then}")
    if choice := content.ended_hold_choice:
        say(f"  its hold of everything has ended: `{choice}` applies to the runs that this held,")
        say("    whatever you choose later")
    active_ids = _remaining(content.restarts, outlook).active.keys()
    if active_ids - skipped_ids:
        fate = "restarted, or lost if `at_most_once`"
        if active_ids & skipped_ids:
            fate += ", except those of skipped jobs"
        say(f"  {count(active_count, 'active run')}: {fate}")
    if content.requested:
        waiting = f"{count(content.requested, 'requested run')} that hadn't started"
        if outlook is None:
            say(f"  {waiting}: each starts, even if it has run or was cancelled since")
        else:
            say(f"  {waiting}: each starts unless it has run since, even if it was cancelled")
        say(t"hint: with --hold, you can cancel them first: `{Do('run list --state queued')}`")
    _show_done_work(outlook, held=held)
    _show_restarts(_remaining(content.restarts, outlook), skipped_ids)


def _remaining(restarts: Restarts, outlook: Outlook | None) -> Restarts:
    """Return the jobs that a node would still start once the runs since the backup are kept."""
    if outlook is None:
        return restarts
    return msgspec.structs.replace(
        restarts,
        active={job.id: job.name for job in outlook.active},
        late={job.id: job.name for job in outlook.late[:_NAMED]},
        late_count=len(outlook.late),
    )


def _show_done_work(outlook: Outlook | None, *, held: bool) -> None:
    """Say whether the work since the backup can be repeated."""
    if outlook is None:
        say("the runs since the backup are unknown, so their work can be repeated")
        if not held:
            say("hint: with --hold, nothing starts until you release it")
        return
    say("the runs that have started since the backup are kept, and not repeated")
    if names := [f"`{plain(job.name)}`" for job in outlook.deleted]:
        say(f"deleted jobs skip the work that was due before their deletion: {some(names, _NAMED)}")
        say(t"hint: to retry what hadn't run, see `{Do('run list --state cancelled')}` afterwards")


def _show_restarts(restarts: Restarts, skipped_ids: set[int]) -> None:
    """Name the jobs that a node would repeat or catch up, so that the user can skip them."""

    def unskipped_names(jobs: dict[int, str]) -> list[str]:
        return [f"`{plain(name)}`" for job_id, name in jobs.items() if job_id not in skipped_ids]

    for name in restarts.makers.values():
        say(f"job `{plain(name)}` was making a backup: it won't be repeated or caught up")
    if active := unskipped_names(restarts.active):
        say(f"jobs whose active run is repeated, or lost if `at_most_once`: {', '.join(active)}")
    if late := unskipped_names(restarts.late):
        unnamed = restarts.late_count - len(restarts.late)
        more = f" and {unnamed:,} more" if unnamed > 0 else ""
        say(f"jobs that may catch up: {', '.join(late)}{more}")
    if active or late:
        say("hint: if one of these jobs would overwrite a newer backup, add --skip JOB")


def _show_access(*, is_carried: bool, is_copy: bool) -> None:
    """Say whether revocations stay, and whether nodes will start."""
    if is_carried:
        say("keys, agents, people, sessions, URLs and signing secrets that were revoked or")
        say("  replaced since the backup stay so; access that was granted since is undone")
    else:
        say("no revocation can be carried over: keys, agents, people, sessions, URLs and signing")
        say("  secrets return to their state in the backup, including revoked ones")
        say("hint: if the installation's previous database can be read, add --replaces URL")
    if is_copy:
        say("the result is a copy, on which no node starts until you activate it")


def _show_agents(on_agents: Sequence[AgentCommand]) -> None:
    """Say what the restore does to other machines, even with a hold."""
    say("agents stop their running commands, because the restored database doesn't know them")
    for command in on_agents:
        say(f"  job `{plain(command.job)}` is running on agent {plain(command.agent)}")
    if on_agents:
        say("hint: to let them finish, keep a node running and drain those agents first")


def _with_file(loaded: Loaded, path: Path) -> Loaded:
    """Return the same settings, with the SQLite file ``path`` as the database."""
    return with_database(loaded, f"sqlite:///{path}")


def _read_previous(
    options: _Options, loaded: Loaded, backup: Loaded | None = None
) -> Access | None:
    """Check and read the database of ``--replaces``; None = that option isn't given."""
    if options.replaces is None:
        return None
    with progress("reading the previous database"):
        return asyncio.run(replaced.read_previous(options.replaces, loaded, backup))


def _previous_database(options: _Options, loaded: Loaded) -> Loaded | None:
    return replaced.previous_database(options.replaces, loaded) if options.replaces else None


def _foresee(backup: Loaded, source: Loaded | None) -> Outlook | None:
    """Return what is left to do after the runs of ``source``; None = those are unknown."""
    if source is None:
        return None
    with suppress(StoreError), progress("reading the runs since the backup"):
        return asyncio.run(restoring.foresee(backup, source))
    return None


def _carry_work(loaded: Loaded, secrets: Secrets, source: Loaded) -> None:
    try:
        with progress("keeping the runs since the backup"):
            asyncio.run(restoring.carry_work(loaded, secrets, source))
    except StoreCorrupt as error:  # damage is the usual reason for a restore, and mustn't stop it
        warn(t"some runs since the backup can't be read, and may be repeated: {error.statement}")


def _examine_replaced(loaded: Loaded, backup: Loaded, database: RestoreTarget) -> Replaced:
    identity = asyncio.run(replaced.identity(backup))
    return asyncio.run(replaced.examine(loaded, identity, exists=database.exists()))


def _carry_over(
    loaded: Loaded, secrets: Secrets, previous: Access | None, replaced: Access | None = None
) -> None:
    revoked = asyncio.run(
        restoring.carry_over(
            loaded, secrets, local_actor(), previous=previous, replaced=replaced, warn=note
        )
    )
    if revoked:
        names = [f"`{plain(credential.name or credential.api_key)}`" for credential in revoked]
        say(f"still revoked or removed: {some(names, _NAMED)}")


def _prepare(
    loaded: Loaded,
    secrets: Secrets,
    options: _Options,
    skipped_ids: set[int],
    source: Loaded | None,
    *,
    previous: Access | None,
    replaced: Access | None = None,
) -> None:
    """Open the database as a node would, which upgrades its schema, and apply the options.

    ``source`` is the database with the runs since the backup.
    """
    with closing(open_api(loaded, secrets)) as api:
        api.call("holds_list")  # any call opens the database; the result isn't needed
    # This is first, because skipping slots makes a job look newer than in the replaced database.
    _carry_over(loaded, secrets, previous, replaced)
    if source is not None:
        _carry_work(loaded, secrets, source)
    asyncio.run(restoring.prepare(loaded, secrets, skipped_ids, held=options.held, warn=note))
    if options.activates:
        asyncio.run(restoring.activate(loaded, secrets, local_actor()))
