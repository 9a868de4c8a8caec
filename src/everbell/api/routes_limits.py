"""Concurrency limits that jobs of a project share."""

from operator import attrgetter
from typing import Annotated

from msgspec import Meta
from starlette.responses import Response

from everbell.api.call import (
    PROJECT,
    Call,
    Endpoint,
    Param,
    answer,
    no_content,
)
from everbell.api.paging import PAGED, Paging
from everbell.domain.fields import MAX_SHARED_LIMIT
from everbell.domain.projects.project import Limit
from everbell.ports.job_filter import WHOLE
from everbell.shapes.forms import In, Out, show
from everbell.usecases.context import Services
from everbell.usecases.projects import limits
from everbell.usecases.projects.projects import by_ids


class LimitIn(In, frozen=True, kw_only=True):
    """How many runs of jobs that use the limit may be active at the same time."""

    most: Annotated[int, Meta(extra_json_schema={"minimum": 1, "maximum": MAX_SHARED_LIMIT})]


class LimitOut(Out, frozen=True, kw_only=True):
    """A limit: ``active`` runs currently share it, ``jobs`` use it."""

    name: str
    project_id: int
    project: str
    most: int
    active: int
    jobs: int


async def _shown(services: Services, stored_limits: list[Limit]) -> list[LimitOut]:
    projects = await by_ids(services, {limit.project_id for limit in stored_limits})
    names = {project.id: project.name for project in projects.values()}
    return [
        show(LimitOut, limit, project=names.get(limit.project_id, "")) for limit in stored_limits
    ]


_NAME = Param("id", "The limit's name.", {"type": "string", "pattern": "^[A-Za-z0-9._-]{1,64}$"})


@Endpoint("GET /limits", "limits_list", "read", query=(PROJECT, *PAGED), answer=LimitOut, many=True)
async def list_limits(call: Call) -> Response:
    """List limits.

    This includes limits that are only used by jobs; they allow one run.
    """
    paging = Paging(call, int, str)
    key = attrgetter("project_id", "name")
    all_limits, _ = await limits.list_all(call.services, call.actor, WHOLE, call.typed("project"))
    part, count = paging.part(all_limits, key)
    return await paging.answer(await _shown(call.services, part), count, [*map(key, part)])


@Endpoint("GET /limits/{id}", "limits_get", "read", query=(PROJECT,), answer=LimitOut, key=_NAME)
async def get_limit(call: Call) -> Response:
    """Show a limit and its active runs."""
    limit = await limits.get(call.services, call.actor, call.key, call.typed("project"))
    [shown] = await _shown(call.services, [limit])
    return answer(shown)


@Endpoint(
    "PUT /limits/{id}",
    "limits_set",
    "write",
    query=(PROJECT,),
    body=LimitIn,
    answer=LimitOut,
    key=_NAME,
)
async def put_limit(call: Call) -> Response:
    """Set a limit.

    Active runs continue, even if there are more of them.
    """
    body = await call.body(LimitIn)
    limit = await limits.put(call.services, call.actor, call.key, body.most, call.typed("project"))
    [shown] = await _shown(call.services, [limit])
    return answer(shown)


@Endpoint("DELETE /limits/{id}", "limits_delete", "write", query=(PROJECT,), key=_NAME)
async def delete_limit(call: Call) -> Response:
    """Delete a limit.

    Jobs that use it then run one at a time.
    """
    await limits.delete(call.services, call.actor, call.key, call.typed("project"))
    return no_content()
