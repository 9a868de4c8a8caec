"""``everbell simulate``: shows what would happen during an outage."""

from typing import TYPE_CHECKING, Any

import click

from everbell.cli.base import (
    Command,
    RepeatingOption,
    project_option,
    state,
)
from everbell.cli.connection import connect, get_job
from everbell.cli.messages import (
    say,
)
from everbell.cli.output import (
    count,
    local_time,
    print_answer,
    print_json,
)
from everbell.cli.values import (
    DURATION,
)

if TYPE_CHECKING:
    from everbell.shapes.responses import (
        FateJson,
        JobFateJson,
    )


_OUTCOMES = {"late": "runs late", "catch_up": "caught up", "again": "runs again"}


@click.command("simulate", cls=Command)
@click.option(
    "--down",
    metavar="HH:MM-HH:MM",
    multiple=True,
    required=True,
    help="When no node runs, such as 22:00-2:00. Repeatable.",
)
@click.option(
    "--date", metavar="DAY", help="Day of the outage: 2027-03-28, tomorrow (default: today)."
)
@click.option(
    "--tz",
    "--zone",
    "zone",
    cls=RepeatingOption,
    unlisted=["--zone"],
    help="Time zone of these times (default: the job's, else UTC).",
)
@click.option("--job", "job_key", metavar="JOB", help="Only this job.")
@project_option
@click.option("--takes", type=DURATION, default="0s", help="How long each run lasts (default: 0s).")
def simulate(
    down: tuple[str, ...], job_key: str | None, project: str | None, takes: float, **options: Any
) -> None:
    """Show which runs an outage would delay, skip or lose.

    Nothing is started, and no node is needed.
    """
    api = connect(state())
    query = {**options, "down": down, "project": project, "takes": round(takes)}
    if job_key:
        query["job"] = get_job(api, job_key, project)["id"]
    answer = api.call("simulate", query=query)
    data = answer["data"]
    while data["next"] is not None:
        page = api.call("simulate", query={**query, "cursor": data["next"]})["data"]
        data = {**page, "jobs": [*data["jobs"], *page["jobs"]]}
    if state().form == "json":
        print_json({**answer, "data": data})
        return
    for outage in data["outages"]:
        start = local_time(outage["from"], data["timezone"])
        end = local_time(outage["to"], data["timezone"])
        say(f"no node from {start} to {end}")
    rows = [
        {**fate, "job": job["job"], "timezone": job["timezone"], "becomes": _outcome(fate)}
        for job in data["jobs"]
        for fate in job["fates"]
    ]
    columns = [("JOB", "job"), ("SLOT", "local"), ("BECOMES", "becomes"), ("AT", "local_at")]
    print_answer({"data": rows}, [*columns, ("NOTE", "note")])
    for job in data["jobs"]:
        say(_job_summary(job))


def _job_summary(job: JobFateJson) -> str:
    counts = ", ".join(
        f"{number} {_OUTCOMES.get(outcome, outcome)}" for outcome, number in job["counts"].items()
    )
    notes = []
    if job["note"]:
        notes.append(job["note"])
    if job["more"]:
        notes.append(f"{count(job['more'], 'more line')} not shown")
    tail = f" ({'; '.join(notes)})" if notes else ""
    policies = f"misfire {job['misfire']}, overlap {job['overlap']}"
    return f"{job['job']}: {counts or 'nothing'}; {policies}{tail}"


def _outcome(fate: FateJson) -> str:
    text = _OUTCOMES.get(fate["what"], fate["what"])
    if fate["reason"]:
        text += f" ({fate['reason']})"
    return f"{fate['count']} runs {text}" if fate["count"] > 1 else text
