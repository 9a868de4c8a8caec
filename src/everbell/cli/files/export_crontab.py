"""``everbell export --crontab`` for this machine's cron: of one user, or of the system."""

import pwd
from collections.abc import Sequence
from typing import Any

import click

from everbell.cli.api import Api
from everbell.cli.base import state
from everbell.cli.messages import say
from everbell.cli.output import count
from everbell.compat.crontab.environment import cron_environment
from everbell.compat.crontab.installed import installed_cron
from everbell.compat.crontab.machine_export import Machine, machine_crontab
from everbell.core.importing import local_zone
from everbell.domain.errors import UsageError
from everbell.domain.machines.machines import commands_user
lazy from everbell.bootstrap.node_labels import user_labels


def print_crontab(api: Api, jobs: Sequence[dict[str, Any]], user: str | None) -> None:
    """Print the crontab of ``user``, or with None that of the system. Raises UsageError."""
    homes = {account.pw_name: account.pw_dir for account in pwd.getpwall()}
    host = state().host()
    labels_here = [
        node["labels"] for node in api.call("nodes_list")["data"] if node["host"] == host
    ]
    default_user = next(filter(None, map(commands_user, labels_here)), "") or _configured_user(api)
    default_user = default_user if default_user in homes else ""
    machine = Machine(host, local_zone(), default_user, homes, cron_environment(), installed_cron())
    written = machine_crontab(jobs, machine, user)
    if user is not None and not written.jobs:
        # Piped into `crontab -`, an empty result would erase the user's crontab.
        message = f"no job that cron can run belongs to {user!r:.80}"
        raise UsageError(message, hint="--system lists all jobs, and why some are omitted")
    click.echo(written.text, nl=False)
    say(f"exported {count(written.jobs, 'job')}; disable each in Everbell before cron runs it")


def _configured_user(api: Api) -> str:
    """Return the user of commands on a node that would start here; "" = unknown."""
    return commands_user(user_labels(state().load(notes=False).settings)) if api.is_local else ""
