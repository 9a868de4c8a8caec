"""Secrets of projects: set, replace and delete them. Their values are never shown."""

from __future__ import annotations

from operator import attrgetter
from typing import Annotated

from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import replace
from starlette.responses import Response

from everbell.api.call import (
    PROJECT,
    Call,
    Endpoint,
    Param,
    answer,
    no_content,
    some_of,
)
from everbell.api.paging import PAGED, Paging
from everbell.domain.records import Secret
from everbell.ports.job_filter import WHOLE
from everbell.shapes.forms import In, Out, Time
from everbell.shapes.times import iso
from everbell.usecases import secrets
from everbell.usecases.context import Services
from everbell.usecases.projects.projects import by_ids
from everbell.usecases.secrets import MAX_HOSTS, MAX_VALUE

Value = Annotated[
    str, Meta(extra_json_schema={"minLength": 1, "maxLength": MAX_VALUE, "pattern": "^[!-~]+$"})
]
Host = Annotated[
    str, Meta(extra_json_schema={"maxLength": 260, "pattern": "^[a-z0-9]+(\\.[a-z0-9]+)*$"})
]


class SecretIn(In, frozen=True, kw_only=True):
    """A value to encrypt. ``hosts``: only callbacks to these hosts get it.

    Without ``hosts``, the secret keeps its hosts; ``[]`` removes the limit.
    """

    value: Value
    hosts: Annotated[tuple[Host, ...], Meta(extra_json_schema={"maxItems": MAX_HOSTS})] | None = (
        None
    )


class NewValueIn(In, frozen=True, kw_only=True):
    """The new value of a secret."""

    value: Value


class SecretOut(Out, frozen=True, kw_only=True):
    """A secret without its value, which is never shown. ``key_id`` names the key it needs.

    ``used_by``, if ``include`` names it: the names of the jobs that refer to the secret.
    """

    name: str
    project_id: int
    project: str
    hosts: tuple[str, ...]
    key_id: str
    created_at: Time
    updated_at: Time
    used_by: tuple[str, ...] | UnsetType = UNSET


async def _shown(services: Services, found: list[Secret]) -> list[SecretOut]:
    owners = await by_ids(services, {one.project_id for one in found})
    return [
        SecretOut(
            name=one.name,
            project_id=one.project_id,
            project=owners[one.project_id].name if one.project_id in owners else "",
            hosts=one.hosts,
            key_id=one.key_id,
            created_at=iso(one.created_us) or "",
            updated_at=iso(one.updated_us) or "",
        )
        for one in found
    ]


async def _detailed(call: Call, found: list[Secret]) -> list[SecretOut]:
    shown = await _shown(call.services, found)
    if not call.words("include", ("used_by",)):
        return shown
    owners = {one.project_id for one in found}
    users = {it: await secrets.users(call.services, call.actor, it) for it in owners}
    return [replace(it, used_by=(*users[it.project_id].get(it.name, {}).values(),)) for it in shown]


_INCLUDE = Param("include", "Fields to add, separated by commas.", some_of(("used_by",)))
_NAME = Param("id", "The secret's name.", {"type": "string", "pattern": "^[A-Za-z0-9._-]{1,64}$"})


@Endpoint(
    "GET /secrets",
    "secrets_list",
    "read",
    query=(PROJECT, *PAGED, _INCLUDE),
    answer=SecretOut,
    many=True,
)
async def list_secrets(call: Call) -> Response:
    """List secrets without their values."""
    paging = Paging(call, int, str)
    key = attrgetter("project_id", "name")
    whole, _ = await secrets.list_all(call.services, call.actor, WHOLE, call.typed("project"))
    part, count = paging.part(whole, key)
    return await paging.answer(await _detailed(call, part), count, [*map(key, part)])


@Endpoint("GET /secrets/{id}", "secrets_get", "read", query=(PROJECT,), answer=SecretOut, key=_NAME)
async def get_secret(call: Call) -> Response:
    """Show a secret without its value."""
    found = await secrets.get(call.services, call.actor, call.key, call.typed("project"))
    return answer((await _shown(call.services, [found]))[0])


@Endpoint(
    "PUT /secrets/{id}",
    "secrets_set",
    "write",
    query=(PROJECT,),
    body=SecretIn,
    answer=SecretOut,
    key=_NAME,
    errors=(413,),
)
async def put_secret(call: Call) -> Response:
    """Create a secret, or replace its value."""
    given = await call.body(SecretIn)
    stored = await secrets.put(
        call.services,
        call.actor,
        call.key,
        given.value,
        given.hosts,
        project=call.typed("project"),
    )
    return answer((await _shown(call.services, [stored]))[0])


@Endpoint(
    "POST /secrets/{id}/rotate",
    "secrets_rotate",
    "write",
    query=(PROJECT,),
    body=NewValueIn,
    answer=SecretOut,
    key=_NAME,
)
async def rotate_secret(call: Call) -> Response:
    """Replace the value of an existing secret.

    Its hosts don't change.
    """
    given = await call.body(NewValueIn)
    stored = await secrets.rotate(
        call.services, call.actor, call.key, given.value, call.typed("project")
    )
    return answer((await _shown(call.services, [stored]))[0])


@Endpoint(
    "DELETE /secrets/{id}",
    "secrets_delete",
    "write",
    query=(PROJECT, Param("force", "Delete it even if jobs use it.", {"type": "boolean"})),
    key=_NAME,
    errors=(409,),
)
async def delete_secret(call: Call) -> Response:
    """Delete a secret.

    If jobs use it, this needs ``force``.
    """
    force = call.flag("force") or False
    project = call.typed("project")
    await secrets.delete(call.services, call.actor, call.key, project, force=force)
    return no_content()
