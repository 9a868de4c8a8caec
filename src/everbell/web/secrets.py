"""Secrets: which jobs use them, and replacing their values. A stored value is never shown."""

import asyncio
import contextlib

from starlette.responses import Response

from everbell.domain.errors import NotFoundError
from everbell.domain.secrets.stored_secret import Secret
from everbell.usecases import secrets
from everbell.web.shared.lists import project_field, project_of, show_list, wanted
from everbell.web.shared.sheets import Field, Sheet, ask, ask_for_edits
from everbell.web.shared.shown import Facts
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


def _take_value(visit: Visit) -> tuple[str, Field]:
    """Return the typed value and its field. The form loses the value, so no page can show it."""
    value: str = visit.form.pop("value", "")
    visit.form["value"] = ""
    hint = "Enter it again, because a page never shows the value of a secret."
    return value.removesuffix("\n"), _VALUE._replace(hint=hint) if value else _VALUE


def _hosts(visit: Visit) -> list[str]:
    return visit.text("hosts").replace(",", " ").split()


def _identity(secret: Secret) -> Facts:
    """Return what tells a secret from a later one with the same name."""
    return secret.project_id, secret.created_us


@Route("GET POST", "secrets/new", Needs("create secrets", "write"), long_fields=("value",))
async def create_secret(visit: Visit) -> Response:
    """Store a secret whose name is new."""
    value, value_field = _take_value(visit)

    async def create() -> Response:
        name = visit.text("name")
        project = project_of(visit)
        with contextlib.suppress(NotFoundError):
            await secrets.get(visit.services, visit.actor, name, project)
            raise invalid("name", "a secret with this name exists", "rotate it to change it")
        await secrets.put(visit.services, visit.actor, name, value, _hosts(visit), project=project)
        return visit.done(f"Stored {name}", "secrets")

    name = Field("name", "Name", "code", hint="Jobs refer to it as `${secret.NAME}`.")
    fields = (name, await project_field(visit), value_field, Field("hosts", "Hosts", hint=_HOSTS))
    return await ask(visit, Sheet("New secret", "", "Store", visit.url("secrets"), fields), create)


@Route("GET POST", "secrets/rotate", Needs("rotate secrets", "write"), long_fields=("value",))
async def rotate_secret(visit: Visit) -> Response:
    """Replace the value of the secret ``name``. Its hosts change only together with the value."""
    secret = await secrets.get(visit.services, visit.actor, visit.text("name"), project_of(visit))
    value, value_field = _take_value(visit)

    async def rotate(edited: set[str]) -> Response:
        hosts = _hosts(visit) if "hosts" in edited else None
        await secrets.rotate(
            visit.services, visit.actor, secret.name, value, secret.project_id, hosts=hosts
        )
        return visit.done(f"Rotated {secret.name}", "secrets")

    text = "Runs that start from now on use the new value."
    fields = (value_field, Field("hosts", "Hosts", value=" ".join(secret.hosts), hint=_HOSTS))
    sheet = Sheet(f"Rotate {secret.name}", text, "Rotate", visit.url("secrets"), fields)
    return await ask_for_edits(visit, sheet._replace(shows=_identity(secret)), rotate)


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
    sheet = Sheet(f"Delete {secret.name}?", text, "Delete", visit.url("secrets"), [force])
    return await ask(visit, sheet._replace(shows=_identity(secret)), delete)
