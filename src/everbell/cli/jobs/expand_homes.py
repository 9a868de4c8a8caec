"""``everbell job expand-homes``: prepares the jobs for a release that doesn't know ``~``."""

from typing import Any

import click

from everbell.cli.base import Command, state
from everbell.cli.connection import connect
from everbell.cli.jobs.full_paths import home_for, runs_here
from everbell.cli.messages import EXIT_FAILED, EXIT_OK, plain, say, warn
from everbell.domain.errors import UsageError
from everbell.domain.jobs.actions import HOME
from everbell.domain.messages import Do, Message


@click.command("expand-homes", cls=Command)
def expand_homes() -> int:
    """Give each job with the directory `~` the one that it means on this machine.

    Use it before you go back to version 2.0. Exit code 1 if jobs of other machines remain.
    """
    api = connect(state(), changes=True)
    if not api.is_local:
        raise UsageError(
            "only a node's machine knows the homes", hint="run it there, without --server"
        )
    loaded = state().load()
    changed_count = 0
    remaining = []
    for job in api.pages("jobs_list", {})["data"]:
        fields: dict[str, Any] = dict(job)
        at_home = [name for name in ("action", "check") if (fields[name] or {}).get("cwd") == HOME]
        if not at_home or job.get("copy_of"):  # a copy follows its original
            continue
        if not runs_here(job["run_on"], loaded):
            remaining.append(f"`{plain(job['name'])}` ({job['id']})")
            continue
        # An empty `cwd` chooses the empty directory.
        patch = {name: {"cwd": home_for(fields[name], loaded) or ""} for name in at_home}
        api.call("jobs_change", job["id"], body=patch)
        changed_count += 1
    say(f"jobs changed: {changed_count}")
    if remaining:
        advice = Message(t"use `{Do('job edit ID --cwd DIR')}`")
        warn(t"jobs of other machines still have `~`: {', '.join(remaining)}; {advice}")
    return EXIT_FAILED if remaining else EXIT_OK
