"""``everbell project`` and ``everbell limit``."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from everbell.cli.base import LazyGroup, project_option, state, yes_option
from everbell.cli.connection import connect, get_project
from everbell.cli.messages import UsageError, confirm, note, say
from everbell.cli.output import Column, print_answer, print_record
from everbell.domain.fields import MAX_SHARED_LIMIT

if TYPE_CHECKING:
    from everbell.cli.api import Api

COLUMNS: list[Column] = [
    ("ID", "id"),
    ("NAME", "name"),
    ("DESCRIPTION", "description"),
    ("UUID", "uuid"),
    ("CREATED", "created_at"),
]
LIMITS: list[Column] = [
    ("NAME", "name"),
    ("PROJECT", "project"),
    ("MAX", "most"),
    ("ACTIVE", "active"),
    ("JOBS", "jobs"),
]


@click.group(cls=LazyGroup)
def project() -> None:
    """Manage projects, the namespaces of jobs."""


@project.command("create")
@click.argument("name")
@click.option("--description", default="")
def create(name: str, description: str) -> None:
    """Create a project."""
    body = {"name": name, "description": description}
    answer = connect(state(), changes=True).call("projects_create", body=body)
    for text in answer.get("notes") or ():
        note(text)
    print_record(answer, COLUMNS)


@project.command("list")
@click.option("--limit", metavar="N", type=click.IntRange(1), default=1000, show_default=True)
def list_(limit: int) -> None:
    """List projects."""
    print_answer(connect(state(), reads=True).pages("projects_list", {}, limit), COLUMNS)


@project.command("get")
@click.argument("key", metavar="PROJECT")
def get(key: str) -> None:
    """Show a project."""
    print_record({"data": get_project(connect(state()), key), "success": True}, COLUMNS)


@project.command("delete")
@click.argument("key", metavar="PROJECT")
@yes_option
def delete(key: str, *, yes: bool) -> None:
    """Delete a project that has no jobs, with its secrets, keys and agents."""
    api = connect(state(), changes=True)
    found = get_project(api, key)
    what = f"project `{found['name']}` (id {found['id']})"
    ended = ", ".join(_keys_and_agents(api, found["id"]))
    confirm(f"Delete {what}, with its secrets{f', {ended}' if ended else ''}?", yes=yes)
    api.call("projects_delete", found["id"])
    say(f"{what} deleted" + (f", with {ended}" if ended else ""))


def _keys_and_agents(api: Api, project_id: int) -> Iterator[str]:
    """Yield those of a project; none for users who can't see them, and so can't delete them."""
    from everbell.client.errors import Forbidden, NotFound

    with contextlib.suppress(Forbidden, NotFound):  # an older server has no agents
        for kind, operation in (("key", "credentials_list"), ("agent", "agents_list")):
            for it in api.pages(operation, {}, 10_000)["data"]:
                if it["project_id"] == project_id and not it.get("archived"):
                    yield f"{kind} `{it['name'] or it['api_key']}`"


@project.command("secret")
@click.argument("key", metavar="PROJECT")
def secret(key: str) -> None:
    """Print the secret that signs a project's HTTP callbacks (whsec_...).

    It is derived from the secret key in .everbell, so this works only on a node's machine.
    """
    from everbell.config.secrets import require_secrets
    from everbell.domain.secrets.secrets import derive_webhook_secret, webhook_secret_text

    at = state()
    if at.server or os.environ.get("EVERBELL_SERVER"):
        message = "a server never sends its signing secrets"
        raise UsageError(message, hint="run this in the node's directory, without --server")
    secrets = require_secrets(at.load().directory, os.environ)
    found = get_project(connect(at), key)
    text = webhook_secret_text(derive_webhook_secret(secrets.key, found["uuid"]))
    if at.form == "table":
        click.echo(text)
    else:
        data = {"name": found["name"], "uuid": found["uuid"], "webhook_secret": text}
        print_answer({"data": data, "success": True}, [("SECRET", "webhook_secret")])


@click.group(cls=LazyGroup)
def limit() -> None:
    """Limit how many runs are active at the same time, over all jobs that share a limit."""


@limit.command("list")
@project_option
def list_limits(project: str | None) -> None:
    """List limits. A limit that is not set allows one run at a time."""
    api = connect(state(), reads=True)
    print_answer(api.pages("limits_list", {"project": project}, 10_000), LIMITS)


@limit.command("get")
@click.argument("name")
@project_option
def get_limit(name: str, project: str | None) -> None:
    """Show a limit."""
    api = connect(state(), reads=True)
    print_record(api.call("limits_get", name, query={"project": project}), LIMITS)


@limit.command("set")
@click.argument("name")
@click.argument("most", metavar="N", type=click.IntRange(1, MAX_SHARED_LIMIT))
@project_option
def set_limit(name: str, most: int, project: str | None) -> None:
    """Allow up to N active runs at a time for the jobs that share limit NAME.

    Active runs continue, even if there are more.
    """
    api = connect(state(), changes=True)
    answer = api.call("limits_set", name, body={"most": most}, query={"project": project})
    print_record(answer, LIMITS)


@limit.command("delete")
@click.argument("name")
@project_option
def delete_limit(name: str, project: str | None) -> None:
    """Delete a limit. Jobs that still name it run one at a time."""
    connect(state(), changes=True).call("limits_delete", name, query={"project": project})
    say(f"limit `{name}` deleted; jobs that still name it run one at a time")
