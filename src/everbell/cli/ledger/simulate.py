"""``everbell simulate``: shows what would happen during an outage."""

from datetime import datetime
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
from everbell.domain.amounts import some, span

if TYPE_CHECKING:
    from everbell.shapes.responses import (
        FateJson,
        JobFateJson,
        OutageJson,
        QuietJson,
    )


_OUTCOMES = {"late": "runs late", "catch_up": "caught up", "again": "runs again"}


@click.command("simulate", cls=Command)
@click.option(
    "--down",
    metavar="HH:MM-HH:MM",
    multiple=True,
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
@click.option(
    "--takes", type=DURATION, help="How long each run lasts (default: as usual for its job)."
)
def simulate(
    down: tuple[str, ...],
    job_key: str | None,
    project: str | None,
    takes: float | None,
    **options: Any,
) -> None:
    """Show which runs an outage would cut, delay, skip or lose.

    Without --down, show the longest windows of the next day and week in which no job runs.
    Nothing is started, and no node is needed.
    """
    api = connect(state())
    takes_s = None if takes is None else round(takes)
    query = {**options, "down": down or None, "project": project, "takes": takes_s}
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
    if quiet := data.get("quiet"):  # a server of 2.0 has no such field
        _print_quiet(quiet, data["timezone"])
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
    cut = [
        f"{job['job']} of {local_time(fate['slot'], job['timezone'])}"
        for job in data["jobs"]
        for fate in job["fates"]
        if fate["what"] in {"again", "lost"}
    ]
    if cut:
        say(f"the outage would cut {count(len(cut), 'run')}: {some(cut)}")
    _note_unknown([job["job"] for job in data["jobs"] if job["fates"] and job.get("takes") is None])


def _print_quiet(quiet: QuietJson, zone: str) -> None:
    rows = [
        {
            "next": horizon,
            "start": window["local_from"],
            "end": window["local_to"],
            "timezone": zone,
            "length": _length(window),
        }
        for horizon, windows in (("day", quiet["day"]), ("week", quiet["week"]))
        for window in windows
    ]
    columns = [("NEXT", "next"), ("QUIET FROM", "start"), ("UNTIL", "end"), ("LENGTH", "length")]
    if rows:
        print_answer({"data": rows}, columns)
    if not quiet["day"]:
        say(f"a job runs in every minute of the next {'day' if rows else 'week'}")
    if quiet["frequent"]:
        say(f"not counted, because they start at least every 5 minutes: {some(quiet['frequent'])}")
    _note_unknown(quiet["without_history"])


def _length(window: OutageJson) -> str:
    length = datetime.fromisoformat(window["to"]) - datetime.fromisoformat(window["from"])
    return span(length.total_seconds())


def _note_unknown(names: list[str]) -> None:
    if names:
        say(f"no usual duration is known, so these count as instant (see --takes): {some(names)}")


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
    if takes_s := job.get("takes"):
        policies += f"; a run takes {span(takes_s)}"
    return f"{job['job']}: {counts or 'nothing'}; {policies}{tail}"


def _outcome(fate: FateJson) -> str:
    text = _OUTCOMES.get(fate["what"], fate["what"])
    if fate["reason"]:
        text += f" ({fate['reason']})"
    return f"{fate['count']} runs {text}" if fate["count"] > 1 else text
