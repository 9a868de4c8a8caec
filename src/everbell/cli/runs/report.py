"""``everbell report``."""

import sys
from typing import Any

import click

from everbell.cli.base import Command, project_option, state
from everbell.cli.connection import connect
from everbell.cli.messages import note, say
from everbell.cli.output import Column, print_answer
from everbell.cli.values import PERIOD_END, PERIOD_START
from everbell.domain.ledger.sums import MAX_JOBS, ORDERS
from everbell.shapes.report_table import FIGURES, Table, report_table

_EXACT: list[Column] = [
    ("ID", "id"),
    ("JOB", "name"),
    *(
        (field.replace("_", " ") + suffix, f"{period}.{field}")
        for field in (*(field for _, field in FIGURES.values()), "is_partial")
        for period, suffix in (("period", ""), ("before", " before"))
    ),
    ("SLOWER PERCENT", "slower_percent"),
    ("PROJECT", "project"),
]
_READABLE: list[Column] = [
    ("JOB", "name"),
    ("PROJECT", "project"),
    *((heading.upper(), field) for heading, field in FIGURES.values()),
    ("SLOWER", "slower"),
]


@click.command("report", cls=Command)
@project_option
@click.option(
    "--since",
    "from",
    type=PERIOD_START,
    is_eager=True,
    help="Start of the period (default: 7 days long).",
)
@click.option("--until", "to", type=PERIOD_END, help="End of the period (default: now).")
@click.option("--order", type=click.Choice(list(ORDERS)), help="Highest first (default: cpu).")
@click.option("--limit", "top", metavar="N", type=click.IntRange(1, MAX_JOBS), help="Only N jobs.")
def report(**query: Any) -> None:
    """Compare each job's duration, CPU and memory with the period before."""
    compared = connect(state(), reads=True).call("report", query=query)["data"]
    rows = compared["jobs"]
    if state().form == "table" and sys.stdout.isatty():
        _print_table(report_table(rows))
    else:
        periods = {name: value for name, value in compared.items() if name != "jobs"}
        print_answer({"data": rows, **periods}, _EXACT)
    if compared["total"] > len(rows):
        note(f"these are {len(rows):,} of {compared['total']:,} jobs; raise --limit to see more")


def _print_table(table: Table) -> None:
    """Print the period before on a line of its own, so that the table fits a narrow terminal."""
    lines = []
    for row in table.rows:
        project = row.project if table.has_projects else ""  # an empty column is left out
        lines.append({"name": row.name, "project": project, "slower": row.slower, **row.period})
        if row.before:
            lines.append({"name": "(before)", **row.before})
    print_answer({"data": lines}, _READABLE)
    if table.note:
        say(table.note)
