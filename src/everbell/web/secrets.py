"""Secrets: which jobs use them, and replacing their values. A stored value is never shown."""

from __future__ import annotations

import asyncio
import contextlib

from starlette.responses import Response

from everbell.domain.errors import NotFoundError
from everbell.usecases import secrets
from everbell.web.shared.lists import project_field, project_of, show_list, wanted
from everbell.web.shared.sheets import Field, Sheet, ask, ask_for_edits
from everbell.web.shared.visit import Needs, Route, Visit, invalid

_VALUE = Field("value", "Value", "area", hint="It is stored encrypted, and never shown again.")
_HOSTS = "Optional. Only web requests to these hosts get the value, such as `api.example.com`."


@Route("GET", "secrets")
async def list_secrets(visit: Visit) -> Response:
    """List secrets with the jobs that use them; ``name`` shows all jobs of one."""
    services = visit.services
    actor = visit.actor

    async def users(owner: int) -> dict[str, dict[int, str]] | None:
        return await services.recent.get(
            services.clock,
            ("users of secrets", owner),
            lambda pause: secrets.users(services, actor, owner, pause),
        )

    if name := visit.text("name"):
        listed_secrets = [await secrets.get(services, actor, name, project_of(visit))]
        total = 1
    else:
        listed_secrets, total = await secrets.list_all(services, actor, wanted(visit))
    ids = list({secret.project_id for secret in listed_secrets})
    used = dict(zip(ids, await asyncio.gather(*map(users, ids)), strict=True))
    return await show_list(visit, "secrets.html", total, ids, secrets=listed_secrets, used=used)


async def _put(visit: Visit, verb: str) -> Response:
    name = visit.text("name")
    hosts = visit.text("hosts").replace(",", " ").split()
    value = visit.form.get("value", "").removesuffix("\n")
    await secrets.put(visit.services, visit.actor, name, value, hosts, project=project_of(visit))
    return visit.done(f"{verb} {name}", "secrets")


@Route("GET POST", "secrets/new", Needs("create secrets", "write"), long_fields=("value",))
async def create_secret(visit: Visit) -> Response:
    """Store a secret whose name is new."""

    async def create() -> Response:
        with contextlib.suppress(NotFoundError):
            await secrets.get(visit.services, visit.actor, visit.text("name"), project_of(visit))
            raise invalid("name", "a secret with this name exists", "rotate it to change it")
        return await _put(visit, "Stored")

    name = Field("name", "Name", "code", hint="Jobs refer to it as `${secret.NAME}`.")
    fields = (name, await project_field(visit), _VALUE, Field("hosts", "Hosts", hint=_HOSTS))
    return await ask(visit, Sheet("New secret", "", "Store", visit.url("secrets"), fields), create)


@Route("GET POST", "secrets/rotate", Needs("rotate secrets", "write"), long_fields=("value",))
async def rotate_secret(visit: Visit) -> Response:
    """Replace the value of the secret ``name``. Its hosts change only together with the value."""
    secret = await secrets.get(visit.services, visit.actor, visit.text("name"), project_of(visit))

    async def rotate(edited: set[str]) -> Response:
        if "hosts" in edited:
            return await _put(visit, "Rotated")
        value = visit.form.get("value", "").removesuffix("\n")
        await secrets.rotate(visit.services, visit.actor, secret.name, value, secret.project_id)
        return visit.done(f"Rotated {secret.name}", "secrets")

    text = "Runs that start from now on use the new value."
    fields = (_VALUE, Field("hosts", "Hosts", value=" ".join(secret.hosts), hint=_HOSTS))
    sheet = Sheet(f"Rotate {secret.name}", text, "Rotate", visit.url("secrets"), fields)
    return await ask_for_edits(visit, sheet, rotate)


@Route("GET POST", "secrets/delete", Needs("delete secrets", "write"))
async def delete_secret(visit: Visit) -> Response:
    """Delete the secret ``name``, after a confirmation."""
    services = visit.services
    actor = visit.actor
    secret = await secrets.get(services, actor, visit.text("name"), project_of(visit))

    async def delete() -> Response:
        await secrets.delete(
            services, actor, secret.name, secret.project_id, force=bool(visit.text("force"))
        )
        return visit.done(f"Deleted {secret.name}", "secrets")

    force = Field("force", "If jobs use it", "checks", options={"yes": "Delete it anyway"})
    text = "Its value can't be restored, and runs of jobs that use it will fail."
    return await ask(
        visit,
        Sheet(f"Delete {secret.name}?", text, "Delete", visit.url("secrets"), [force]),
        delete,
    )
