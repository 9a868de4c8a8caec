"""Lets commands see the *outbox*: a table in an application's database, hidden from other nodes.

It holds *requests*: runs that the application has asked for, such as Django tasks, until they are
passed on to Everbell. A program that embeds the command line, such as ``manage.py everbell``,
passes an ``OutboxState``.
"""

from datetime import datetime
from typing import TYPE_CHECKING, Any, Protocol

from everbell.cli.base import State, state
from everbell.cli.connection import get_job, get_project
from everbell.domain.errors import NotFoundError
lazy from everbell.cli.api import Api
lazy from everbell.config.loader import Loaded

if TYPE_CHECKING:
    from everbell.shapes.responses import JobJson, PageJson, Response, RunJson


class Outbox(Protocol):
    """An application's requests, in the JSON form of runs. ``project`` has their jobs."""

    project: str

    def backlogs(self) -> list[dict[str, Any]]:
        """Return ``job``, ``due``, ``oldest_due_at``, ``future`` and ``summary`` for each job."""
        ...

    def list_requests(
        self,
        job: str | None,
        *,
        future: bool,
        since: datetime | None,
        until: datetime | None,
        limit: int,
    ) -> dict[str, Any]:
        """Return ``data`` and ``total``: due requests latest first, future ones soonest first."""
        ...

    def get_request(self, request_id: str) -> RunJson | None:
        """Return a request; None = it is not in the outbox."""
        ...

    def run_id(self, given_id: str) -> str:
        """Return the id of the run that a request has become. Other ids are returned unchanged."""
        ...

    def withdraw(self, given_id: str) -> str | None:
        """Take a request out of the outbox, and return the id of the run that it becomes.

        The caller must cancel that run. None = the request was deleted without becoming one.
        """
        ...


class OutboxState(State):
    """The state of a command in an application that has an outbox."""

    def __init__(self, loaded: Loaded, outbox: Outbox) -> None:
        super().__init__(loaded)
        self.outbox = outbox


def outbox_of(api: Api, project: str | None = None) -> Outbox | None:
    """Return the application's outbox, unless the command is for another server or project."""
    current = state()
    if not isinstance(current, OutboxState) or not api.is_local:
        return None
    outbox = current.outbox
    if project is None or project == outbox.project:
        return outbox
    # The project may be given by its id or uuid.
    return outbox if get_project(api, project)["name"] == outbox.project else None


def backlog_of(api: Api, job: str, project: str | None) -> dict[str, Any] | None:
    """Return what waits in the outbox for the job with this name; None = nothing."""
    outbox = outbox_of(api, project)
    backlogs = outbox.backlogs() if outbox else []
    return next((backlog for backlog in backlogs if backlog["job"] == job), None)


def stored_job(api: Api, key: str, project: str | None) -> JobJson | None:
    """Return a job; None = only the outbox knows its name. Raises as ``get_job``."""
    try:
        return get_job(api, key, project)
    except NotFoundError:
        if backlog_of(api, key, project) is None:
            raise
        return None


def with_requests(
    answer: Response[list[RunJson]],
    outbox: Outbox,
    job: str | None,
    query: dict[str, Any],
    limit: int,
) -> Response[list[RunJson]]:
    """Return a list of runs together with the requests that match its query."""
    if not _matches_requests(query):
        return answer
    is_future = bool(query.get("future"))
    since = query["from"] and datetime.fromisoformat(query["from"])
    until = query["to"] and datetime.fromisoformat(query["to"])
    listed = outbox.list_requests(job, future=is_future, since=since, until=until, limit=limit)
    # While a request is passed on, it is in both databases. Its run's id is `JOB-REQUEST`.
    passed_on = {run["id"].partition("-")[2] for run in answer["data"]}
    listed_requests: list[RunJson] = listed["data"]
    requests = [request for request in listed_requests if request["id"] not in passed_on]
    if not requests:
        return answer
    runs = [*answer["data"], *requests]
    runs.sort(key=lambda run: datetime.fromisoformat(run["slot"]), reverse=not is_future)
    page: PageJson = {"limit": limit, **answer.get("page", {})}
    # We can only give a total if the number of runs is known: the server sent it, or sent them all.
    if "total" in page or not page.get("next"):
        duplicates = len(listed_requests) - len(requests)
        page["total"] = page.get("total", len(answer["data"])) + listed["total"] - duplicates
    return {**answer, "data": runs[:limit], "page": page}


def _matches_requests(query: dict[str, Any]) -> bool:
    """Return whether a query for runs includes queued manual runs that have never started."""
    if query["node"] or query["grep"] or query["running_at"]:
        return False
    if query["state"] and not any("queued" in states.split(",") for states in query["state"]):
        return False
    return not query["trigger"] or "manual" in query["trigger"]
