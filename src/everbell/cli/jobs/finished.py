"""``everbell job delete-finished``."""

from typing import Any

import click

from everbell.cli.base import Command, project_option, state, yes_option
from everbell.cli.connection import connect
from everbell.cli.messages import confirm, note, plain, say
from everbell.cli.output import count, print_record
from everbell.cli.progress import progress
from everbell.cli.values import BEFORE

NAMED = 5


@click.command("delete-finished", cls=Command)
@project_option
@click.option("--search", help="Part of the name.")
@click.option("--tag", help="Only jobs with this tag; with `!TAG`, only jobs without it.")
@click.option(
    "--before",
    "finished_before",
    type=BEFORE,
    default="now",
    help="Only jobs that finished before: 30d.",
)
@yes_option
def delete_finished(*, yes: bool, **query: Any) -> None:
    """Delete one-time jobs that are done.

    `everbell job list --finished` lists them. A job stays if another job starts or needs it.
    """
    api = connect(state(), changes=True)
    first_page = api.call("jobs_list", query=query | {"limit": NAMED})
    total = first_page["page"]["total"]
    deleted = 0
    reasons_to_keep = list[str]()
    if total:
        names = ", ".join(f"`{plain(job['name'])}`" for job in first_page["data"])
        if total > NAMED:
            names += ", ..."
        amount = count(total, "finished job")
        if first_page.get("notes"):
            amount = f"at least {amount}"
        confirm(f"Delete {amount} ({names}), with all runs?", yes=yes)
    cursor = "0" if total else None
    with progress("deleting") as report:
        while cursor is not None:
            batch = api.call("jobs_delete_finished", query=query | {"cursor": cursor})["data"]
            deleted += batch["deleted"]
            cursor = batch["next"]
            reasons_to_keep += batch["kept"]
            report(f"{deleted:,} jobs")
    for reason in reasons_to_keep[:NAMED]:
        note(reason)
    summary = f"{count(deleted, 'job')} deleted"
    if reasons_to_keep:
        summary += f", {len(reasons_to_keep)} kept"
    say(summary)
    if state().form != "table":
        print_record(
            {"data": {"deleted": deleted, "kept": reasons_to_keep}}, [("DELETED", "deleted")]
        )
