"""``everbell verify``: checks that no scheduled run was lost or doubled."""

from collections import Counter
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING

import click

from everbell.cli.base import (
    Command,
    project_option,
    state,
)
from everbell.cli.connection import connect, get_job
from everbell.cli.health.status import stall_text
from everbell.cli.messages import EXIT_FAILED, EXIT_OK, plain, say
from everbell.cli.output import (
    Column,
    count,
    local_time,
    print_answer,
    print_json,
)
from everbell.cli.progress import progress
from everbell.cli.values import (
    PERIOD_END,
    PERIOD_START,
    ExistingFile,
)
from everbell.domain.errors import UsageError
from everbell.domain.messages import Do
lazy from everbell.bootstrap.standalone import open_backup_api
lazy from everbell.cli.api import Api, in_process

if TYPE_CHECKING:
    from everbell.shapes.responses import (
        FindingJson,
    )


FINDINGS: list[Column] = [
    ("JOB", "job"),
    ("ID", "job_id"),
    ("PROBLEM", "kind"),
    ("FIRST", "first"),
    ("LAST", "last"),
    ("COUNT", "count"),
    ("RUN", "run"),
    ("DETAIL", "detail"),
    ("WHY", "why"),
]
FINDINGS_MAX = 10_000


@click.command("verify", cls=Command)
@click.option("--job", "job_key", metavar="JOB", help="Only this job.")
@project_option
@click.option(
    "--from", "from_", type=PERIOD_START, is_eager=True, help="First scheduled time (default: all)."
)
@click.option("--to", type=PERIOD_END, help="Last scheduled time (default: now).")
@click.option(
    "--database",
    metavar="FILE",
    type=ExistingFile(path_type=Path),
    help="Check a backup or another database; it is not changed.",
)
@click.option("--explained", is_flag=True, help="Also list findings that have an explanation.")
def verify(
    job_key: str | None,
    project: str | None,
    from_: str | None,
    to: str | None,
    database: Path | None,
    *,
    explained: bool,
) -> int:
    """Check that every scheduled run has a record.

    Exit code 1: one is missing or doesn't match the schedule, and nothing explains it.
    """
    if from_ and to and datetime.fromisoformat(to) < datetime.fromisoformat(from_):
        raise UsageError("--to is before --from", hint="give the earlier time as --from")
    api = connect(state(), checks=True) if database is None else _open_file(database)
    query: dict[str, object] = {"project": project, "from": from_, "to": to}
    if job_key:
        query["job"] = get_job(api, job_key, project)["id"]
    total: Counter[str] = Counter()
    states: Counter[str] = Counter()
    findings: list[FindingJson] = []
    period_start = None
    cursor = None
    with progress("verifying") as report:
        while True:
            part = api.call("verify", query={**query, "cursor": cursor})["data"]
            states.update(part["states"])
            total.update(
                {name: part[name] for name in ("jobs", "slots", "unexplained", "explained")}
            )
            findings = _limited([*findings, *part["findings"]])
            period_start = period_start or part["from"]
            cursor = part["next"]
            report(f"{total['slots']:,} slots of {total['jobs']:,} jobs")
            if cursor is None:
                break
    # The jobs of a backup don't run, so they would all seem stalled.
    stalled = part["stalled"] if database is None else []
    if state().form == "json":
        data = {
            "from": period_start,
            "to": part["to"],
            **total,
            "states": dict(sorted(states.items())),
        }
        print_json({"data": {**data, "findings": findings, "stalled": stalled}, "success": True})
        return EXIT_FAILED if total["unexplained"] else EXIT_OK
    shown = [finding for finding in findings if explained or not finding["why"]]
    if shown or state().form != "table":
        print_answer({"data": shown}, FINDINGS)
    period = f"{local_time(period_start, None)} to {local_time(part['to'], None)}"
    say(f"{count(total['slots'], 'slot')} of {count(total['jobs'], 'job')}, {period}")
    # A claimed run is marked as running about a second after it starts. These slots are older than
    # that, so a run that is still claimed is waiting on its node.
    states["waiting"] = states.pop("queued", 0) + states.pop("claimed", 0)
    state_counts = [f"{number} {name}" for name, number in sorted(states.items()) if number > 0]
    if state_counts:
        say("  " + ", ".join(state_counts))
    if total["explained"]:
        hint = "" if explained else " (--explained lists them)"
        say(f"  {count(total['explained'], 'finding')} with an explanation{hint}")
    for stall in stalled:
        say(f"warning: {plain(stall_text(stall))}")
    if total["unexplained"]:
        say(f"error: {count(total['unexplained'], 'unexplained finding')}")
        say(t"hint: `{Do('why JOB --at TIME')}` shows what is known about a time")
        return EXIT_FAILED
    if state().form == "table":
        click.echo(_verdict(from_, period_start or part["from"], part["to"]))
    return EXIT_OK


def _verdict(asked_from: str | None, checked_from: str, checked_to: str) -> str:
    """Return the last line of a check without findings. It confirms only what was checked."""
    start = datetime.fromisoformat(checked_from)
    if datetime.fromisoformat(checked_to) < start:
        return "no slot was checked: the runs of the last seconds may not be stored yet"
    if asked_from and datetime.fromisoformat(asked_from) < start:
        since = local_time(checked_from, None)
        return f"every slot is accounted for since {since}, when the history begins"
    return "every slot is accounted for"


def _limited(findings: list[FindingJson]) -> list[FindingJson]:
    """Return at most ``FINDINGS_MAX`` findings; the explained ones are dropped first."""
    if len(findings) <= FINDINGS_MAX:
        return findings
    return sorted(findings, key=lambda finding: bool(finding["why"]))[:FINDINGS_MAX]


def _open_file(file: Path) -> Api:
    cli_state = state()
    if cli_state.server:
        raise UsageError("--database and --server can't be combined", hint="use one of them")
    settings = cli_state.load(notes=False).settings
    api = Api(in_process(open_backup_api(file, settings)))
    click.get_current_context().call_on_close(api.close)
    return api
