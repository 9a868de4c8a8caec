"""The outbox as the commands of ``manage.py everbell`` see it (``cli.runs.outbox.Outbox``).

The outbox is a table in Django's database. Each row is a *request* for a run, such as an enqueued
Django task, that no runner has queued in Everbell yet. A request and its run have different ids.
"""

from datetime import datetime
from typing import TYPE_CHECKING, Any

import msgspec
from django.conf import settings
from django.db import Error

from everbell.cli.messages import note
from everbell.client.records import Run, RunInput
from everbell.django import conf, waiting
lazy from everbell.django.cancelling import run_id_of, withdraw

if TYPE_CHECKING:
    from everbell.shapes.responses import RunJson


class ProjectOutbox:
    """The requests of this Django project."""

    def __init__(self) -> None:
        self.project = conf.named().project

    def backlogs(self) -> list[dict[str, Any]]:
        """Return the backlog of each job; none, with a note, if the table can't be read."""
        try:
            return [backlog.as_json() for backlog in waiting.backlogs()]
        except Error as error:
            _note_unreadable(error)
            return []

    def list_requests(
        self,
        job: str | None,
        *,
        future: bool,
        since: datetime | None,
        until: datetime | None,
        limit: int,
    ) -> dict[str, Any]:
        """Return ``data`` and ``total``; nothing, with a note, if the table can't be read."""
        try:
            requests = waiting.list_requests(job, limit, future=future, since=since, until=until)
        except Error as error:
            _note_unreadable(error)
            return {"data": [], "total": 0}
        return {"data": [_as_run(request) for request in requests.first], "total": requests.total}

    def get_request(self, request_id: str) -> RunJson | None:
        """Return a request as a queued run; None = it is not in the outbox."""
        request = waiting.get_request(request_id)
        if request is None:
            return None
        run_input = RunInput(args=(request.call,)) if request.input else None
        return _as_run(request) | {"input": msgspec.to_builtins(run_input)}

    def run_id(self, given_id: str) -> str:
        """Return the run's id, given that of the run or of its request. Raises NotFoundError."""
        return run_id_of(given_id)

    def withdraw(self, given_id: str) -> str | None:
        """Take a request out of the outbox, and return the run to cancel. Raises NotFoundError.

        None = the request was deleted without a run, so nothing is left to cancel.
        """
        return withdraw(given_id)


def _as_run(request: waiting.Request) -> RunJson:
    waits_for = "its time" if request.is_future else "a runner with a free worker"
    run = Run(
        id=request.id,
        job=request.job,
        timezone=settings.TIME_ZONE or "UTC",
        slot=request.slot,
        due_at=request.slot,
        state="queued",
        trigger="manual",
        why=f"waits in the outbox for {waits_for}",
        attempt=1,
        count=1,
    )
    # Through JSON, so that it has lists instead of tuples, like an answer of the API.
    return msgspec.json.decode(msgspec.json.encode(run))


def _note_unreadable(error: Error) -> None:
    # Everbell's own database may work, and its reports matter most during an outage.
    note(f"waiting tasks are left out, because the project's database can't be read: {error}")
