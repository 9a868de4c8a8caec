"""``everbell agent``."""

import os
from pathlib import Path

import click

from everbell.cli.base import LazyGroup, state, yes_option
from everbell.cli.messages import confirm, note, say
from everbell.cli.output import print_document, wants_document
from everbell.domain.agents.agents import Token, address_warning
lazy from everbell.bootstrap.agent import credential, only_agent, run_agent
lazy from everbell.cli.connection import connect
lazy from everbell.cli.output import print_answer
lazy from everbell.config.agent_file import FILE_NAME, write_agent_file
lazy from everbell.telemetry.logs import set_up

JOIN = "EVERBELL_JOIN"
COLUMNS = [
    ("NAME", "name"),
    ("STATE", "state"),
    ("LABELS", "labels"),
    ("PROJECT", "project_id"),
    ("RUNNING", "running"),
    ("WORKERS", "workers"),
    ("SEEN", "seen_at"),
    ("ADDRESS", "address"),
    ("VERSION", "version"),
]
allow_http_option = click.option(
    "--allow-http", is_flag=True, help="Allow an unencrypted (http://) server URL."
)


@click.group(cls=LazyGroup)
def agent() -> None:
    """Run commands on other machines, which only connect to this server."""


@agent.command("add")
@click.argument("name")
@click.option(
    "--label", "labels", metavar="NAME=VALUE", multiple=True, help="A label for --run-on."
)
@click.option("-p", "--project", help="Run only jobs of this project: name, id or uuid.")
@click.option(
    "--container-jobs",
    metavar="PROJECT",
    help="Let the labels of its containers create jobs there.",
)
def add(
    name: str, labels: tuple[str, ...], project: str | None, container_jobs: str | None
) -> None:
    """Add an agent, and print the command that starts it on its machine.

    It runs the jobs with `--run-on host=NAME` or one of its labels, and receives their secrets.
    """
    body = {"name": name, "labels": labels, "project": project}
    if container_jobs:
        body["container_jobs"] = container_jobs
    added = connect(state(), changes=True).call("agents_add", body=body)
    token = added["data"]["token"]
    assert token is not None
    if warning := address_warning(Token.parse(token).url):
        note(warning)
    if wants_document():
        print_document(added)
    elif state().form == "id":
        click.echo(token)
    else:
        say(f"agent {name} added; run this on its machine within an hour:")
        click.echo(f"{JOIN}={token} everbell agent start")
        say(
            "for a systemd service, use sudo and `service install --agent` instead of `agent start`"
        )
        if container_jobs:
            say("in its settings, it needs containers.socket and containers.labels = true")


@agent.command("list")
def list_() -> None:
    """List agents."""
    print_answer(connect(state(), reads=True).pages("agents_list", {}), COLUMNS)


@agent.command("remove")
@click.argument("name")
@yes_option
def remove(name: str, *, yes: bool) -> None:
    """Remove an agent. It kills its commands and exits; its jobs and their history stay."""
    api = connect(state(), changes=True)
    for listed_agent in api.pages("agents_list", {})["data"]:
        if listed_agent["name"] == name and listed_agent["state"] not in {"invited", "expired"}:
            confirm(f"Remove agent {name}, and kill the commands that it is running?", yes=yes)
    api.call("agents_remove", name)
    say(f"agent {name} removed")


@agent.command("start", is_long_running=True)
@allow_http_option
@click.option("--join-only", is_flag=True, help="Only exchange the token for a credential.")
def start(*, allow_http: bool, join_only: bool) -> None:
    """Run an agent on this machine. Stop it with Ctrl-C.

    The first time, it needs the token from `everbell agent add` in EVERBELL_JOIN. It then keeps its
    credential in this directory. With --server, it overrides the address in the token.
    """
    token = os.environ.pop(JOIN, "")
    loaded = state().load(own=True)
    directory = Path(loaded.directory)
    with only_agent(directory):
        file = credential(directory, token, state().server, allow_http=allow_http)
        if join_only:
            write_agent_file(directory / FILE_NAME, file)  # --server may have changed its address
            say(f"agent {file.name} has joined {file.url}")
            return
        set_up(loaded.settings.log, loaded.directory)
        text = f"agent {file.name} is connected to {file.url} · Ctrl-C to stop"
        run_agent(directory, file, loaded.settings, lambda: say(text))
