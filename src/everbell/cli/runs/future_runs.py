"""Asks for the runs that were requested for a later time, which older servers don't know."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from everbell.client.errors import BadRequest, Invalid

if TYPE_CHECKING:
    from everbell.cli.api import Api


def count_future(api: Api, query: dict[str, Any]) -> int | None:
    """Return the number of future runs of a job or project; None = the server has no such runs."""
    wanted = {name: query.get(name) for name in ("job", "project")}
    try:
        page = api.call("runs_list", query=wanted | {"future": True, "limit": 1})["page"]
    except (BadRequest, Invalid):
        return None
    return int(page["total"]) if "total" in page else None


def list_future(api: Api, query: dict[str, Any], limit: int) -> list[dict[str, Any]]:
    """Return the future runs of a job or project, soonest first."""
    if not count_future(api, query):
        return []
    return list(api.pages("runs_list", query | {"future": True}, limit)["data"])


def without_future(api: Api, query: dict[str, Any]) -> tuple[dict[str, Any], int]:
    """Return a query for runs that leaves out future ones, and their number."""
    number = count_future(api, query)
    return (query, 0) if number is None else (query | {"future": False}, number)
