"""Secrets of projects: set, replace and delete them. Their values are never shown."""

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
from everbell.domain.secrets.stored_secret import Secret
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


async def _shown(services: Services, stored_secrets: list[Secret]) -> list[SecretOut]:
    projects = await by_ids(services, {secret.project_id for secret in stored_secrets})
    return [
        SecretOut(
            name=secret.name,
            project_id=secret.project_id,
            project=projects[secret.project_id].name if secret.project_id in projects else "",
            hosts=secret.hosts,
            key_id=secret.key_id,
            created_at=iso(secret.created_us) or "",
            updated_at=iso(secret.updated_us) or "",
        )
        for secret in stored_secrets
    ]


async def _detailed(call: Call, stored_secrets: list[Secret]) -> list[SecretOut]:
    shown = await _shown(call.services, stored_secrets)
    if not call.words("include", ("used_by",)):
        return shown
    project_ids = {secret.project_id for secret in stored_secrets}
    users_by_project = {
        project_id: await secrets.users(call.services, call.actor, project_id)
        for project_id in project_ids
    }
    detailed = []
    for secret in shown:
        job_names = users_by_project[secret.project_id].get(secret.name, {})
        detailed.append(replace(secret, used_by=tuple(job_names.values())))
    return detailed


async def _secret_answer(call: Call, secret: Secret) -> Response:
    [shown] = await _shown(call.services, [secret])
    return answer(shown)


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
    all_secrets, _ = await secrets.list_all(call.services, call.actor, WHOLE, call.typed("project"))
    part, count = paging.part(all_secrets, key)
    return await paging.answer(await _detailed(call, part), count, [*map(key, part)])


@Endpoint("GET /secrets/{id}", "secrets_get", "read", query=(PROJECT,), answer=SecretOut, key=_NAME)
async def get_secret(call: Call) -> Response:
    """Show a secret without its value."""
    secret = await secrets.get(call.services, call.actor, call.key, call.typed("project"))
    return await _secret_answer(call, secret)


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
    body = await call.body(SecretIn)
    secret = await secrets.put(
        call.services,
        call.actor,
        call.key,
        body.value,
        body.hosts,
        project=call.typed("project"),
    )
    return await _secret_answer(call, secret)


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
    body = await call.body(NewValueIn)
    secret = await secrets.rotate(
        call.services, call.actor, call.key, body.value, call.typed("project")
    )
    return await _secret_answer(call, secret)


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
