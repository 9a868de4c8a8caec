"""Reads the outbox: the requests that no runner has passed on to Everbell yet.

A *request* is a row in Django's database that asks for a run, such as an enqueued task of
``django.tasks``. The runner (``manage.py scheduled_jobs_runner``) turns it into a run. This module
reads the table directly, so users can see what waits even while no runner is running, and before a
task's job is stored.
"""

import re
from datetime import datetime
from typing import Any

from django.db import router
from django.db.models import BigIntegerField, Count, Min, Q, QuerySet, Value
from django.db.models.functions import Cast, StrIndex, Substr

from everbell.core.attempts.functions import instant
from everbell.django.models import RequestedRun, as_us, current_us
from everbell.domain.amounts import span
from everbell.domain.record import Record
from everbell.domain.run import RunKey
from everbell.domain.run_input import shown_input
from everbell.domain.runs.keys import as_later
from everbell.domain.times import US
from everbell.shapes.times import iso
lazy from everbell.domain.run import Run
lazy from everbell.ports.store import RunFilter
lazy from everbell.usecases.context import Services

REQUEST_ID = re.compile(r"[0-9]{1,18}-(?![0-9]+$)[A-Za-z0-9]{16}")
"""The requested time (us) and a random string, such as ``1798761600000000-x7Kp2mQ9aB3cD4eF``.

The id of its run also has the job in front.

The id of a slot's run looks alike, but has only digits after the hyphen.
"""
PAGE = 1000


class Backlog(Record, frozen=True):
    """The requests of one job: how many are ``due``, and how many are for the ``future``."""

    job: str
    due: int
    oldest_due_us: int | None
    future: int

    @property
    def summary(self) -> str:
        """The numbers in words, with the age of the oldest request."""
        parts = []
        if self.oldest_due_us is not None:
            age = span((current_us() - self.oldest_due_us) / US)
            parts.append(f"{self.due:,} waiting, the oldest for {age}")
        if self.future:
            parts.append(f"{self.future:,} for later")
        return "; ".join(parts)

    def as_json(self) -> dict[str, Any]:
        """Return the form that commands print with ``--json``."""
        return {
            "job": self.job,
            "due": self.due,
            "oldest_due_at": iso(self.oldest_due_us),
            "future": self.future,
            "summary": self.summary,
        }


class Request(Record, frozen=True):
    """A request, with the time that it is for. ``input`` is empty unless it is a task."""

    id: str
    job: str
    slot: datetime
    is_future: bool
    input: str

    @property
    def call(self) -> dict[str, Any] | None:
        """The stored call of a task, with its ``args`` and ``kwargs``."""
        arguments = shown_input(self.input).args
        return arguments[0] if arguments else None


class Requests(Record, frozen=True):
    """The first requests of a list, and the length of the whole list."""

    first: list[Request]
    total: int


def backlogs() -> list[Backlog]:
    """Return the backlog of each job that has requests, by name, from one query."""
    is_due = Q(slot_us__lte=current_us())
    rows = (
        _rows()
        .values("job")
        .annotate(
            due=Count("id", filter=is_due),
            oldest_due_us=Min("slot_us", filter=is_due),
            future=Count("id", filter=~is_due),
        )
        .order_by("job")
    )
    return [Backlog(**row) for row in rows]


def list_requests(
    job: str | None,
    limit: int,
    *,
    future: bool | None = None,
    since: datetime | None = None,
    until: datetime | None = None,
) -> Requests:
    """Return the requests of a job, or of all jobs, earliest first.

    ``future``: True = only future ones; False = only due ones, latest first, as runs are listed.
    """
    rows = _rows().order_by("slot_us")
    if job is not None:
        rows = rows.filter(job=job)
    if future:
        rows = rows.filter(slot_us__gt=current_us())
    elif future is not None:
        rows = rows.filter(slot_us__lte=current_us()).reverse()
    if since is not None:
        rows = rows.filter(slot_us__gte=as_us(since))
    if until is not None:
        rows = rows.filter(slot_us__lte=as_us(until))
    return Requests(first=[_request(row) for row in rows[:limit]], total=rows.count())


def get_request(request_id: str) -> Request | None:
    """Return a request; None = it is not in the outbox."""
    if not REQUEST_ID.fullmatch(request_id):
        return None
    row = _rows().filter(id=request_id).first()
    return None if row is None else _request(row)


async def find_run(services: Services, request_id: str) -> Run | None:
    """Return the run that a request has become; None = there is none (any more)."""
    slot, _, trigger_id = request_id.partition("-")
    # The id of the job isn't known here, so all runs of that microsecond are read.
    where = RunFilter(from_us=int(slot), to_us=int(slot), future=None)
    last = None
    while page := await services.store.list_runs(where, PAGE, last):
        for run in page:
            requested = RunKey(run.key.slot_us, run.key.job_id, trigger_id)
            if run.key in {requested, as_later(requested)}:
                return run
        last = page[-1].key
    return None


def _rows() -> QuerySet:
    """Return all requests, with the requested time as ``slot_us``."""
    # Not `due_us`: the runner moves that forward while it can't store the task's job.
    slot = Substr("id", 1, StrIndex("id", Value("-")) - 1)
    # A replica could still have requests that were passed on, or lack new ones.
    table = RequestedRun.objects.using(router.db_for_write(RequestedRun))
    return table.annotate(slot_us=Cast(slot, BigIntegerField()))


def _request(row: RequestedRun) -> Request:
    return Request(
        id=row.id,
        job=row.job,
        slot=instant(row.slot_us),
        is_future=row.slot_us > current_us(),
        input=row.input,
    )
