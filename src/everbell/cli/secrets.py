"""``everbell secret``: passwords and tokens that jobs use, and the key that encrypts them."""

import asyncio
from getpass import getpass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from everbell.bootstrap import left_behind
from everbell.cli.base import LazyGroup, project_option, questions_option, state, yes_option
from everbell.cli.connection import connect
from everbell.cli.input_files import SECRET
from everbell.cli.messages import can_ask, confirm, note, say, warn
from everbell.cli.output import Column, count, print_answer, print_record
from everbell.cli.values import ExistingFile
from everbell.client.errors import Conflict
from everbell.config.addresses import is_shared
from everbell.config.limited_files import reading
from everbell.config.loader import Loaded
from everbell.config.secrets import (
    Secrets,
    new_secret_key,
    require_secrets,
    save_encryption_key,
    secrets_path,
)
from everbell.domain.cluster.node import LIVING
from everbell.domain.errors import ConflictError, UsageError
from everbell.domain.file_text import file_text
from everbell.domain.messages import Do, Written
from everbell.domain.secrets.secrets import key_id
from everbell.system import SystemClock, SystemEntropy
from everbell.usecases.secrets import change_key
lazy from everbell.bootstrap.known_databases import open_checked
lazy from everbell.cli.rights import leaked_key

if TYPE_CHECKING:
    from everbell.shapes.responses import Response, SecretJson


SECRETS: list[Column] = [
    ("NAME", "name"),
    ("PROJECT", "project"),
    ("ONLY FOR HOSTS", "hosts"),
    ("UPDATED", "updated_at"),
    ("KEY", "key_id"),
]
_file = click.option("-f", "--file", type=ExistingFile(), help="Read the value from a file.")


@click.group(cls=LazyGroup)
def secret() -> None:
    """Store passwords and tokens that jobs use as ${secret.NAME}. No one can read them back."""


@secret.command("set")
@click.argument("name")
@project_option
@_file
@click.option(
    "--host", "hosts", multiple=True, help="Send it only in callbacks to this host. Repeatable."
)
@click.option("--any-host", is_flag=True, help="Remove the restriction to hosts.")
@questions_option
def set_secret(
    name: str, project: str | None, file: str | None, hosts: tuple[str, ...], *, any_host: bool
) -> None:
    """Store a secret, or replace its value.

    The value is read from stdin, a file or a prompt. A trailing newline is removed.
    """
    if hosts and any_host:
        raise UsageError("--host and --any-host can't be combined")
    body: dict[str, Any] = {"value": _value(file)}
    if hosts or any_host:
        body["hosts"] = list(hosts)
    query = {"project": project}
    _show_stored(connect(state(), changes=True).call("secrets_set", name, body=body, query=query))


@secret.command("rotate")
@click.argument("name")
@project_option
@_file
def rotate_secret(name: str, project: str | None, file: str | None) -> None:
    """Replace the value of an existing secret.

    The value is read from stdin, a file or a prompt. Runs that start from now on use it.
    """
    body = {"value": _value(file)}
    query = {"project": project}
    _show_stored(
        connect(state(), changes=True).call("secrets_rotate", name, body=body, query=query)
    )


@secret.command("list")
@project_option
def list_secrets(project: str | None) -> None:
    """List secrets, without their values."""
    print_answer(connect(state()).pages("secrets_list", {"project": project}), SECRETS)


@secret.command("get")
@click.argument("name")
@project_option
def get_secret(name: str, project: str | None) -> None:
    """Show a secret, without its value."""
    print_record(connect(state()).call("secrets_get", name, query={"project": project}), SECRETS)


_AFTER_REKEY: tuple[Written, ...] = (
    "if .everbell has leaked, this is not enough. Anyone with the old file can still:",
    "  - use the admin credential in it, and any credential created with that",
    "  - sign callbacks and compute the ping URLs and start URLs",
    "  - join a cluster and read its database",
    t"`{Do('secret rekey --leaked')}` replaces these. Then rotate the values of the secrets.",
)
_AFTER_LEAK: tuple[Written, ...] = (
    "these steps remain:",
    t"  - give each program a new API key: `{Do('credential create')}`, with the old key's",
    "    --scope, --project and --expires-at; the default is valid in all projects, for ever",
    t"  - give receivers of callbacks their project's new signing secret: `{Do('project secret')}`",
    t"  - give each job that runs elsewhere its new ping URL: `{Do('job get NAME')}`",
    t"  - give each webhook its new start URL: `{Do('job get NAME')}`",
    t"  - change each password and token at its issuer, then `{Do('secret rotate NAME')}`",
    "  - look for jobs and changes that aren't yours in the audit log: GET /audit",
    "  - make a new backup: older ones need the old secrets",
)


@secret.command("rekey")
@click.option(
    "--leaked",
    is_flag=True,
    help="Also remove all keys, people and agents, and replace the secret key, the URLs of jobs, "
    "the secrets that sign callbacks and the login between nodes.",
)
@yes_option
def rekey(*, leaked: bool, yes: bool) -> None:
    """Encrypt all secrets with a new key, which is added to .everbell. Stop all nodes first.

    The values stay the same. Older keys remain in the file, for older backups. If the file has
    leaked, add --leaked.
    """
    loaded = state().load_here("secret rekey")
    # Don't rekey the default SQLite file if the node here uses another database.
    left_behind.refuse_unused_default(loaded, warn)
    if leaked:
        # Environment variables with the leaked values would override the new ones in the file.
        leaked_key.refuse_variables()
        changed = "all ping URLs, start URLs and signing secrets"
        confirm(f"Remove all keys, people and agents, and change {changed}?", yes=yes)
    # If an earlier `--leaked` was interrupted after it changed the database, only complete that.
    if not (leaked and leaked_key.finish_interrupted(loaded)):
        number, secrets = asyncio.run(_rekey(loaded))
        key = key_id(secrets.keys_of_values[0])
        say(f"encrypted {count(number, 'secret')} with the new key {key}")
        if leaked:
            leaked_key.replace_secrets(loaded, secrets)
    for line in _AFTER_LEAK if leaked else _AFTER_REKEY:
        say(line)
    path = secrets_path(loaded.secrets_home)
    if leaked and loaded.settings.cluster.members:
        say(
            f"next: stop `--database-only` on all machines, copy {path} to all, and start the nodes"
        )
    elif is_shared(loaded.settings.database.url):
        say(f"next: copy {path} to all machines, then start the nodes")
    else:
        say("next: start the node, and keep a copy of .everbell apart from the backups")


async def _rekey(loaded: Loaded) -> tuple[int, Secrets]:
    entropy = SystemEntropy()
    async with open_checked(loaded, require_secrets(loaded.secrets_home), upgrade=note) as store:
        now_us = SystemClock().now_us()
        living = [
            node for node in await store.list_nodes() if node.state in LIVING and not node.is_agent
        ]
        if running := [node.name for node in living if node.lease_until_us > now_us]:
            message = f"node {running[0]} is running and can't read secrets with a new key"
            raise ConflictError(message, hint=t"stop all nodes first: `{Do('stop')}`")
        secrets = save_encryption_key(loaded.secrets_home, new_secret_key(entropy.token_bytes(32)))
        return await change_key(store, secrets.keys_of_values, entropy), secrets


@secret.command("delete")
@click.argument("name")
@project_option
@yes_option
def delete_secret(name: str, project: str | None, *, yes: bool) -> None:
    """Delete a secret. If jobs use it, they are listed first."""
    api = connect(state(), changes=True)
    query = {"project": project}
    owner = api.call("secrets_get", name, query=query)["data"]["project"]
    subject = f"secret `{name}` of project `{owner}`"
    confirm(f"Delete {subject}?", yes=yes)
    try:
        api.call("secrets_delete", name, query=query)
    except Conflict as error:
        say(error.message)
        confirm("Delete it anyway?", yes=yes)
        api.call("secrets_delete", name, query={**query, "force": True})
    say(f"{subject} deleted")


def _show_stored(answer: Response[SecretJson]) -> None:
    if state().form != "table":
        print_record(answer, SECRETS)
        return
    data = answer["data"]
    verb = "set" if data["created_at"] == data["updated_at"] else "replaced"
    only = f", only for callbacks to {', '.join(data['hosts'])}" if data["hosts"] else ""
    say(f"secret `{data['name']}` of project `{data['project']}` {verb}{only}")
    if verb == "set":
        say(f"use it in a job as ${{secret.{data['name']}}}")


def _value(file: str | None) -> str:
    """Return the value from the file, the terminal or stdin. Raises UsageError if it is empty."""
    if file is None and can_ask():
        data = getpass("Value (not shown): ").encode()
        source = "the value"
        if data.startswith(b"-----BEGIN") and b"-----END" not in data:
            message = "the prompt reads only one line, but a certificate or key has several"
            raise UsageError(message, hint="use --file, or pipe the value in")
    else:
        source = file or "stdin"
        with reading(source):
            data = SECRET.read_bytes("-" if file is None else Path(file))
    try:
        text = file_text(data)
    except UnicodeDecodeError:
        hint = "convert a certificate or key to PEM with `openssl`; encode other data with `base64`"
        raise UsageError(f"{source} is not text", hint=hint) from None
    value = text.removesuffix("\n").removesuffix("\r")
    if not value.strip():
        hint = "is it an empty shell variable? nothing was changed"
        raise UsageError(f"{source} is empty", hint=hint)
    # Warn about a single line of text with a blank line before or after it. A value with several
    # lines of text, such as a certificate, is not meant for a header, so it gets no warning.
    if "\n" in value and "\n" not in value.strip():
        warn(
            f"{source} has a blank line, which stays in the value, so a header can't contain it;"
            " for a token, remove that line and repeat the command"
        )
    return value
