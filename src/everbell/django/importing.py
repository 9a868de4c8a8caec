"""Imports the jobs of other schedulers from the project's database.

Importing again changes what has changed there, and adds no job twice.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import datetime
from typing import Any

from django.conf import settings
from django.core.management.base import CommandError
from django.db import connections
from django.utils import timezone
from msgspec.structs import asdict

from everbell.client.sync.client import Client
from everbell.compat import apscheduler, celery_beat, pgeu
from everbell.compat.both_days import NotImported
from everbell.django import calls, conf
from everbell.django.client import held_by, hold_all, list_jobs
from everbell.domain.errors import UserError
from everbell.domain.job import Record
from everbell.integrations import declare
from everbell.shapes.job import to_draft

Rows = list[dict[str, Any]]


class Imported(Record, frozen=True):
    """Names of the jobs that were added and changed, and what could not be carried over."""

    added: tuple[str, ...] = ()
    changed: tuple[str, ...] = ()
    unchanged: int = 0
    notes: tuple[str, ...] = ()


def import_celery_beat(
    client: Client, database: str, *, dry_run: bool, keep_workers: bool
) -> Imported:
    """Import the periodic tasks of django-celery-beat.

    The runner calls the tasks itself; with ``keep_workers``, it sends them to Celery's workers.
    """
    now, notes, bodies = conf.local_now(), [], []
    for task in _rows(database, celery_beat.TABLE, celery_beat.TASKS):
        name = task["name"]
        try:
            called, routing = celery_beat.call(task), celery_beat.routing(task)
            if keep_workers:
                called.append(routing)
            elif routing:
                names = ", ".join(routing)
                notes.append(f"{name}: without Celery's workers, its {names} has no effect")
            body = celery_beat.job_body(task, settings.TIME_ZONE or "UTC", now)
            bodies.append({**body, "action": _action(calls.run_celery_task, called)})
        except (NotImported, ValueError) as error:
            notes.append(f"{name}: not imported, because {error}")
    return _apply(client, "django-celery-beat", bodies, notes, dry_run=dry_run)


def import_apscheduler(client: Client, database: str, *, dry_run: bool) -> Imported:
    """Import the jobs of APScheduler's SQLAlchemy job store, or of django-apscheduler."""
    tables = connections[database].introspection.table_names()
    table = next((one for one in apscheduler.TABLES if one in tables), apscheduler.TABLES[0])
    notes, bodies = [], []
    query = f"SELECT id, job_state FROM {table} ORDER BY id"  # noqa: S608  (a constant)
    for row in _rows(database, table, query):
        try:
            state = apscheduler.read_state(bytes(row["job_state"]))
            called, body = apscheduler.call(state), apscheduler.job_body(state)
            bodies.append({**body, "action": _action(calls.run_function, called)})
        except NotImported as error:
            notes.append(f"{row['id']}: not imported, because {error}")
    return _apply(client, "apscheduler", bodies, notes, dry_run=dry_run)


def import_pgeu(client: Client, database: str, *, dry_run: bool) -> Imported:
    """Import what people have changed in pgeu-system; its jobs are declared in the code."""
    stored = {job.name: job for job in list_jobs(client)}
    notes, changed, unchanged = [], [], 0
    for row in _rows(database, pgeu.TABLE, pgeu.JOBS):
        name = row["command"]
        if name not in stored:
            notes.append(f"{name}: not imported, because no command declares this job")
            continue
        patch = pgeu.changes(asdict(stored[name]), row)
        if not patch:
            unchanged += 1
            continue
        changed.append(name)
        if not dry_run:
            client.jobs.change(stored[name], patch)
    if _rows(database, pgeu.TABLE, pgeu.HELD) and not held_by(client):
        notes.append("all jobs were held, and stay held: see `manage.py scheduled_jobs release`")
        if not dry_run:
            hold_all(client, "held in pgeu-system")
    count = _rows(database, pgeu.TABLE, pgeu.HISTORY)[0]["count"]
    notes.append(f"{count} earlier runs stay in the table scheduler_jobhistory")
    return Imported(changed=tuple(changed), unchanged=unchanged, notes=tuple(notes))


def _rows(database: str, table: str, query: str) -> Rows:
    """Return rows as dicts. Raises CommandError if the scheduler has no tables here."""
    connection = connections[database]
    if table not in connection.introspection.table_names():
        message = f"database {database!r} has no table {table}"
        raise CommandError(f"{message}\nhint: --database names another one of your DATABASES")
    with connection.cursor() as cursor:
        cursor.execute(query)
        names = [column[0] for column in cursor.description]
        return [dict(zip(names, map(_with_zone, row), strict=True)) for row in cursor.fetchall()]


def _with_zone(value: Any) -> Any:
    """Return a value of a row. Without ``USE_TZ``, Django stores local times."""
    is_local = isinstance(value, datetime) and not settings.USE_TZ and timezone.is_naive(value)
    return timezone.make_aware(value) if is_local else value


def _action(function: Callable[..., Any], args: Iterable[Any]) -> dict[str, Any]:
    return {
        "kind": "python",
        "function": declare.function_name(function),
        "app": conf.named().task_app,
        "args": list(args),
        "mode": "thread",
    }


def _apply(
    client: Client, owner: str, bodies: Rows, notes: list[str], *, dry_run: bool
) -> Imported:
    """Store the jobs that are valid; the notes say why others are not."""
    names = conf.named()
    others = {job.name for job in list_jobs(client) if job.owner != owner}
    good = []
    for body in bodies:
        name = body["name"]
        try:
            if name in others:
                raise NotImported("another job has this name")
            declare.check(to_draft(declare.as_json(body))[0])
            good.append({**body, "run_on": names.label})
        except (NotImported, UserError) as error:
            notes.append(f"{name}: not imported, because {error}")
    plan = client.jobs.apply(good, owner=owner, project=names.project, prune=False, plan=dry_run)
    steps = {what: tuple(one.job for one in plan.steps if one.what == what) for what in _STEP_KINDS}
    return Imported(
        added=steps["add"], changed=steps["change"], unchanged=plan.unchanged, notes=tuple(notes)
    )


_STEP_KINDS = ("add", "change")
