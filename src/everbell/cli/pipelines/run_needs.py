"""``everbell run get --tree`` and ``everbell run retry --downstream``."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click

from everbell.cli.base import state
from everbell.cli.messages import can_ask, confirm, note, say
from everbell.cli.output import Column, cell, count, print_answer, short_time
from everbell.client.errors import Forbidden

if TYPE_CHECKING:
    from everbell.cli.api import Api

READS_MAX = 200
"""Maximum runs of a tree whose own needs are read."""
COLUMNS: list[Column] = [("ID", "id"), ("JOB", "job"), ("SLOT", "slot"), ("STATE", "state")]


def print_tree(api: Api, answer: dict[str, Any]) -> None:
    """Print a run, and below each run those that it needs. A run is expanded only once."""
    run = answer["data"]
    seen = {run["id"]}
    waiting = list(run.setdefault("needs", []))
    for need in waiting:
        if need["run"] and need["run"] not in seen and len(seen) <= READS_MAX:
            seen.add(need["run"])
            need["needs"] = api.call("runs_get", need["run"])["data"]["needs"]
            waiting += need["needs"]
    if state().form != "table":
        print_answer(answer, COLUMNS)
        return
    root = {**run, "run": run["id"], "why": ""}
    for line in _lines(root, run["timezone"], "", ""):
        click.echo(line)
    if len(seen) > READS_MAX:
        note(f"only the needs of the first {READS_MAX} runs are shown")


def _lines(step: dict[str, Any], zone: str, branch: str, indent: str) -> Iterator[str]:
    slot = step["slot"] and short_time(step["slot"], zone)
    result = step["state"].replace("_", " ") + (f": {step['why']}" if step["why"] else "")
    yield branch + "  ".join(cell(it) for it in (step["job"], slot, step["run"], result) if it)
    needs = step.get("needs", [])
    for at, need in enumerate(needs, 1):
        own, below = ("`- ", "   ") if at == len(needs) else ("|- ", "|  ")
        yield from _lines(need, zone, indent + own, indent + below)


def retry_downstream(api: Api, run_id: str, *, yes: bool) -> None:
    """List the runs that gave up waiting for a run, ask on a terminal, and retry all of them."""
    with suppress(Forbidden):  # a key may have the scope `run` without `read`
        behind = api.call("runs_get", run_id, query={"downstream": True})["data"]["downstream"]
        say(f"{count(len(behind['runs']), 'run')} gave up waiting for run {run_id}")
        for one in behind["runs"]:
            say(f"  {cell(one['job'])}  {short_time(one['slot'], one['timezone'])}  {one['id']}")
        if behind["runs"] and can_ask():
            confirm("Retry them?", yes=yes)
    answer = api.call("runs_retry", run_id, body={"downstream": True})
    run = answer["data"]
    is_table = state().form in {"table", "csv"}
    print_answer({"data": [run, *run["downstream"]["runs"]]} if is_table else answer, COLUMNS)
    if run["downstream"]["more"]:
        note("more runs have given up; repeat the command to retry them")
