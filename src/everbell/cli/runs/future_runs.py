"""Asks for the runs that were requested for a later time, which older servers don't know."""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Any

from everbell.client.errors import BadRequest, Invalid

if TYPE_CHECKING:
    from everbell.cli.api import Api
    from everbell.cli.responses import JobJson, Response, RunJson


def count_future(api: Api, query: dict[str, Any]) -> int | None:
    """Return the number of future runs of a job or project; None = the server has no such runs."""
    scope = {name: query.get(name) for name in ("job", "project")}
    try:
        page = api.call("runs_list", query=scope | {"future": True, "limit": 1})["page"]
    except (BadRequest, Invalid):
        return None
    return page.get("total")


def list_future(api: Api, query: dict[str, Any], limit: int) -> list[RunJson]:
    """Return the future runs of a job or project, soonest first."""
    if not count_future(api, query):
        return []
    return list(api.pages("runs_list", query | {"future": True}, limit)["data"])


def without_future(api: Api, query: dict[str, Any]) -> tuple[dict[str, Any], int]:
    """Return a query for runs that leaves out future ones, and their number."""
    number = count_future(api, query)
    if number is None:
        return query, 0
    return query | {"future": False}, number


def jobs_with_future(api: Api, query: dict[str, Any], limit: int) -> Response[list[JobJson]]:
    """Return jobs with their holds; ``next_run`` also considers their future runs."""
    try:
        answer = api.pages("jobs_list", query | {"include": "future_run,held_by"}, limit)
        soonest = {job["id"]: job.get("future_run") for job in answer["data"]}
    except (BadRequest, Invalid):  # a server before 1.3
        answer = api.pages("jobs_list", query, limit)
        runs = list_future(api, {"project": query["project"]}, 1000)
        soonest = {run["job_id"]: run["slot"] for run in reversed(runs)}
    for job in answer["data"]:
        if job["enabled"] and soonest.get(job["id"]):
            times = filter(None, (job["next_run"], soonest[job["id"]]))
            job["next_run"] = min(times, key=datetime.fromisoformat)
    return answer
