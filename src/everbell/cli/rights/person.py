"""``everbell person``: people who sign in to the dashboard with a password."""

import shlex
from typing import TYPE_CHECKING

import click

from everbell.cli.base import LazyGroup, state, yes_option
from everbell.cli.connection import connect
from everbell.cli.messages import confirm, note, show_notes
from everbell.cli.output import Column, print_answer
from everbell.cli.rights.made_keys import made_keys_option, remove_and_decide
from everbell.cli.rights.sign_in import print_link
from everbell.domain.rights.access import ROLES
lazy from everbell.cli.api import Api

if TYPE_CHECKING:
    from everbell.shapes.responses import PersonJson, Response

COLUMNS: list[Column] = [
    ("ID", "id"),
    ("NAME", "name"),
    ("ROLE", "role"),
    ("PROJECT", "project_id"),
    ("INVITED UNTIL", "invited_until"),
]
_ROLE = click.Choice(list(ROLES))


@click.group("person", cls=LazyGroup)
def person() -> None:
    """Invite people who sign in to the dashboard with a password."""


def _show_link(api: Api, answer: Response[PersonJson]) -> None:
    link = answer["data"]["link"]
    assert link is not None
    print_link(api, {"data": link, "success": True})
    note(f"send it to {answer['data']['name']}; it works once, for a day")
    show_notes(answer)


@person.command("invite")
@click.argument("name")
@click.option("--role", type=_ROLE, required=True, help="What the person may do.")
@click.option("--project", help="Only in this project.")
def invite(name: str, role: str, project: str | None) -> None:
    """Print a link with which the person NAME chooses a password."""
    api = connect(state(), changes=True)
    body = {"name": name, "role": role, "project": project}
    _show_link(api, api.call("people_invite", body=body))


@person.command("list")
def list_() -> None:
    """List people."""
    print_answer(connect(state(), reads=True).pages("people_list", {}), COLUMNS)


@person.command("reset")
@click.argument("name")
def reset(name: str) -> None:
    """Revoke the password and sessions of NAME, and print a new link."""
    api = connect(state(), changes=True)
    _show_link(api, api.call("people_reset", name))


@person.command("role")
@click.argument("name")
@click.argument("role", type=_ROLE)
def set_role(name: str, role: str) -> None:
    """Give NAME another role, which signs them out."""
    answer = connect(state(), changes=True).call("people_change", name, body={"role": role})
    print_answer(answer, COLUMNS)
    show_notes(answer)


@person.command("remove")
@click.argument("name")
@made_keys_option
@yes_option
def remove(name: str, made_keys: str | None, *, yes: bool) -> None:
    """Remove NAME, and end their sessions.

    If API keys that they created still work, they are listed, and you choose what happens to them.
    Their open invitations stay valid, and are listed.
    """
    api = connect(state(), changes=True)
    confirm(f"Remove `{name}`?", yes=yes)
    # Advise the id: by the time that the command is repeated, another person may have the name.
    ids_by_name = {row["name"]: str(row["id"]) for row in api.pages("people_list", {})["data"]}
    key = ids_by_name.get(name, name)
    remove_and_decide(
        lambda query: api.call("people_remove", key, query=query),
        made_keys,
        command=f"person remove {shlex.quote(key)}",
        done=f"`{name}` removed",
    )
