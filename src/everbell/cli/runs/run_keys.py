"""``everbell run cancel --key-prefix``: cancels a job's runs by the start of their keys."""

import click

from everbell.cli.base import state
from everbell.cli.messages import confirm
from everbell.cli.output import count, print_answer
from everbell.domain.runs.own_keys import check_key
lazy from everbell.cli.api import Api


def cancel_prefix(api: Api, job_key: str, project: str | None, prefix: str, *, yes: bool) -> None:
    """Cancel all keys with a prefix, once the person agrees. Raises as ``confirm``."""
    check_key(prefix, "prefix")
    job = api.call("jobs_get", job_key, query={"project": project})["data"]
    confirm(f"Cancel all runs of `{job['name']}` whose key begins with `{prefix}`?", yes=yes)

    cancelled = 0
    dismissed = 0
    after = None
    while True:
        body = {"prefix": prefix, "after": after}
        page = api.call("jobs_cancel_prefix", job["id"], body=body)["data"]
        cancelled += page["cancelled"]
        dismissed += page["dismissed"]
        after = page["next"]
        if after is None:
            break

    if state().form == "table":
        click.echo(f"{count(cancelled, 'run')} cancelled, {count(dismissed, 'failure')} dismissed")
        return
    total = {"cancelled": cancelled, "dismissed": dismissed, "next": None}
    columns = [("CANCELLED", "cancelled"), ("DISMISSED", "dismissed")]
    print_answer({"data": total, "success": True}, columns)
