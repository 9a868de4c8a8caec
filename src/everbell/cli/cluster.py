"""``everbell status``, ``everbell node`` and ``everbell cluster``."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from shlex import quote
from typing import Any

import click

from everbell.cli.api import Api
from everbell.cli.base import Command, LazyGroup, state
from everbell.cli.connection import connect
from everbell.cli.messages import UsageError, plain, say
from everbell.cli.output import (
    Column,
    count,
    local_time,
    print_answer,
    print_json,
    print_record,
    print_wrapped,
    some,
    with_short_times,
)
from everbell.cli.runs.failed import summary_lines
from everbell.cli.runs.outbox import outbox_of
from everbell.client.errors import NotFound
from everbell.domain.alerts.alerts import REST
from everbell.domain.errors import ConfigError
from everbell.domain.health.long_run import long_run_text
from everbell.domain.machines.machines import MAX_PORT

COLUMNS: list[Column] = [
    ("NAME", "name"),
    ("STATE", "state"),
    ("ADDRESS", "address"),
    ("ROLES", "roles"),
    ("RUNNING", "running"),
    ("QUEUED", "queued"),
    ("WORKERS", "workers"),
    ("SHARDS", "shards"),
    ("LOAD", "load"),
    ("MEMORY", "rss_bytes"),
    ("CPU %", "cpu_percent"),
    ("CLOCK", "clock_offset_s"),
    ("HEARTBEAT", "heartbeat_at"),
    ("ID", "id"),
    ("LABELS", "labels"),
    ("WHY", "reason|drained"),
    ("NOTES", "notes"),
]
CLUSTER: list[Column] = [
    ("NODES", "nodes_alive"),
    ("SHARDS", "shards"),
    ("ASSIGNED", "dealt"),
    ("EPOCH", "epoch"),
    ("LOAD", "load"),
    ("RATIO", "load_ratio"),
    ("MEMBERS", "replication.members"),
    ("LEADER", "replication.leader"),
    ("UNREACHABLE", "replication.unreachable"),
    ("MAY FAIL", "replication.may_fail"),
]
SHOWN = 10
GROUP_SIZE = 3
"""This many jobs with one cause are shown as a group, which takes three lines too."""
GROUP_NAMES = 5
SECTIONS = (
    "nodes",
    "holds",
    "running",
    "lingering",
    "waiting",
    "long_runs",
    "stalled",
    "failing",
    "parked",
    "attention",
    "server_problems",
)


@click.group(cls=LazyGroup)
def node() -> None:
    """List, add, drain and remove nodes."""


@node.command("list")
def list_() -> None:
    """List nodes."""
    print_answer(connect(state(), reads=True).call("nodes_list"), COLUMNS)


@node.command("drain")
@click.argument("name")
@click.option("--reason", default="", help="Reason, shown with the node.")
def drain(name: str, reason: str) -> None:
    """Start no new runs on a node, even after a restart. Active runs continue."""
    drained = connect(state(), changes=True).call("nodes_drain", name, body={"reason": reason})[
        "data"
    ]
    say(f"node {drained['name']} drained: {drained['drained']}")
    say(f"undo it with: everbell node resume {quote(drained['name'])}")


@node.command("resume")
@click.argument("name")
def resume(name: str) -> None:
    """Start runs on a drained node again."""
    say(f"node {connect(state(), changes=True).call('nodes_resume', name)['data']['name']} resumed")


@node.command("join")
@click.argument("members", nargs=-1, required=True)
@click.option("--address", metavar="HOST:PORT", required=True, help="This machine's own address.")
@click.option(
    "--port", metavar="N", type=click.IntRange(0, MAX_PORT), help="Port of the API, as for `start`."
)
def join(members: tuple[str, ...], address: str, port: int | None) -> int:
    """Add this machine to the cluster of MEMBERS (HOST:PORT of each), and start its node.

    It needs their .everbell file. The addresses are stored, so use `everbell start` next time.
    """
    from everbell.cli.server.start import serve
    from everbell.config.loader import load_settings
    from everbell.config.secrets import load_secrets
    from everbell.config.template import write_cluster

    before = state().load_here("node join", own=True)
    home = Path(before.directory)
    path = Path(before.path) if before.path else None
    everyone = tuple(dict.fromkeys((*",".join(members).split(","), address)))
    if everyone == (address,):
        raise UsageError("MEMBERS has only this machine", hint="name the other machines")
    if load_secrets(home, os.environ) is None:
        hint = "copy the .everbell file of a machine of the cluster here"
        raise ConfigError(f"no secrets in {home}", hint=hint)
    given = {"cluster.members": ",".join(everyone), "cluster.address": address}
    if port is not None:
        given["server.port"] = str(port)
    loaded = load_settings(path, os.environ, state().overrides | given)
    if loaded.settings.cluster != before.settings.cluster:
        file = home / before.settings.database.url.removeprefix("sqlite:///")
        if file.exists():
            message = f"the jobs in {file} would no longer run"
            raise ConfigError(message, hint="use another directory, or move the file away")
        say(f"wrote {write_cluster(path or home / 'everbell.toml', everyone, address)}")
        say(f"add {address} to cluster.members on the other machines; no restart is needed")
    return serve(loaded)


@node.command("remove")
@click.argument("name")
def remove(name: str) -> None:
    """Remove a node that no longer exists, by its id, or all nodes with this name."""
    api = connect(state(), changes=True)
    nodes = api.call("nodes_list")["data"]
    named = [node for node in nodes if name in {node["name"], node["id"]}]
    api.call("nodes_remove", name)
    agent = next((node["name"] for node in named if "agent" in node["roles"]), None)
    if agent is None:
        say(f"node {name} removed")
    else:
        say(f"{agent} is an agent, so it stays listed as offline")
        say(f"hint: to remove it for good: everbell agent remove {quote(agent)}")


@click.group(cls=LazyGroup)
def cluster() -> None:
    """Show how the work is spread over the nodes."""


@cluster.command("status")
def cluster_status() -> None:
    """Show how many nodes are up and how evenly they are loaded.

    Without a database server, also show the leader and how many more machines may fail.
    """
    print_record(connect(state(), reads=True).call("cluster_get"), CLUSTER)


@click.command(cls=Command)
def status() -> None:
    """Show nodes, active and waiting runs, stalled, failing and parked jobs, and holds."""
    api = connect(state(), reads=True)
    outbox = outbox_of(api)
    backlogs = outbox.backlogs() if outbox else []
    data = _read_status(api)
    if state().form == "json":
        print_json({"data": data | {"outbox": backlogs} if outbox else data})
        return
    lingering = data.pop("lingering")
    problems = data.pop("server_problems")
    totals = data.pop("totals")
    has_uncounted = data.pop("has_uncounted")

    def show(
        name: str, lines: list[str], number: int, command: str, most: int | None = None
    ) -> None:
        """Print a section; if it lacks some items, with their total and where to find them."""
        total = totals.get(name, len(data[name]))
        if total > len(data[name][:most]):
            lines = [*lines, f"and more; `everbell {command}` lists them"]
            number = total
        _show_section(name, lines, number, always=name == "running")

    nodes, holds, running, waiting, long, stalled, failing, parked, attention, future, undone = (
        data.values()
    )
    _show_nodes([one for one in nodes if "agent" not in one["roles"]], problems)
    _show_agents([one for one in nodes if "agent" in one["roles"]])
    show(
        "running",
        [
            f"{one['id']}  {one['job']}  since {local_time(one['started_at'], one['timezone'])}"
            for one in running
        ],
        len(running),
        "run list --state running",
    )
    _show_section("lingering", [f"{run['job']}  {run['why']}" for run in lingering])
    lines = []
    for one in waiting[:SHOWN]:
        why = with_short_times(one["why"] or "starts now", one["timezone"])
        lines += [f"{one['id']}  {one['job']}", f"  {why}"]
    show("waiting", lines, len(waiting), "run list --waiting", SHOWN)
    _show_outbox(backlogs)
    _show_section("future", ["`everbell run list --future` shows them"] if future else [], future)
    lines = []
    for one in long:
        lines.append(long_run_text(one["job"], one["running_s"], one["usual_s"], one["blocked"]))
        lines.append(f"  cancel it: everbell run cancel {one['run']}")
    _show_section("long", lines, len(long))
    lines = [line for one in stalled for line in (stall_text(one), f"  try: {one['hint']}")]
    show("stalled", lines, len(stalled), "job list --failing")
    lines = []
    causes = {one["job_id"]: one for one in attention}
    for one in parked:
        said = _last_line(causes.get(one.get("id")))
        lines.append(f"{one['name']}  {one['parked'] or one['quarantined']}{said}")
        name = quote(one["name"])
        if one["parked"]:
            lines.append(f"  fix it (see everbell logs {name}), then: everbell job resolve {name}")
        else:
            lines.append("  it runs on any node that can read it; upgrade Everbell or tzdata")
    show("parked", lines, len(parked), "job list --parked")
    shown = {one["job_id"] for one in stalled}
    failed = [one for one in failing if one not in parked and one.get("id") not in shown]
    show("failing", failing_lines(failed, causes), len(failed), "job list --failing")
    if has_uncounted:
        click.echo("  not all jobs were checked, so more may be stalled or failing")
    if lines := summary_lines(undone, SHOWN):
        total = undone["failed"] + undone["retrying"] + undone["expired"]
        _show_section("failed work", [*lines, "`everbell failed list` shows them"], total)
    lines = [
        f"{one['id']}  {one['scope']} {one['target_id'] or ''}  {one['reason']}" for one in holds
    ]
    _show_section("holds", lines, always=True)


def _show_outbox(backlogs: list[dict[str, Any]]) -> None:
    """Print the requests that an application has not passed on yet, for each job."""
    lines = [f"{backlog['job']}  {backlog['summary']}" for backlog in backlogs]
    total = sum(backlog["due"] + backlog["future"] for backlog in backlogs)
    _show_section("outbox", lines, total)


def failing_lines(jobs: list[dict[str, Any]], problems: dict[int, dict[str, Any]]) -> list[str]:
    """Return the lines about failing jobs, with the largest groups of one cause first.

    ``problems``: the items of the status's ``attention``, by job id.
    """
    jobs_by_cause: dict[str, list[dict[str, Any]]] = {}
    for job in jobs:
        cause = _shared_cause(job, problems.get(job.get("id", 0)))
        jobs_by_cause.setdefault(cause, []).append(job)
    lines = []
    for cause, group in sorted(jobs_by_cause.items(), key=lambda item: -len(item[1])):
        if not cause or len(group) < GROUP_SIZE:
            lines += [_failure_text(job, problems.get(job.get("id", 0))) for job in group]
            continue
        example = group[0]
        lines.append(f"{len(group)} jobs: {cause}")
        lines.append(f"  {some([job['name'] for job in group], GROUP_NAMES)}")
        lines.append(f"  for {example['name']}, see {problems[example['id']]['hint']}")
    return lines


def _shared_cause(job: dict[str, Any], problem: dict[str, Any] | None) -> str:
    """Return the part of a problem that other jobs may have too; "" = the cause is unknown."""
    if problem is None:
        return ""
    cause = " ".join(problem["cause"].split())
    if problem.get("code") == "failed":
        # Leave out the number of failures, as in "its last 3 runs failed: exit code 1".
        cause = cause.partition(": ")[2]
    # With a job for each customer, the same error names another host each time.
    if receiver := _receiver(job):
        cause = cause.replace(receiver, "the receiver")
    return f"{cause:.200}{_last_line(problem)}" if cause else ""


def _receiver(job: dict[str, Any]) -> str:
    """Return the host and port of a job's URL, as its errors name them; "" = it has none."""
    action = job.get("action") or {}
    scheme, _, rest = action.get("url", "").partition("://")
    authority: str = rest.partition("/")[0].partition("?")[0]
    address = authority.rpartition("@")[2].lower()
    has_port = ":" in address.rpartition("]")[2]
    if not address or has_port:
        return address
    return f"{address}:{443 if scheme.lower() == 'https' else 80}"


def _failure_text(job: dict[str, Any], problem: dict[str, Any] | None) -> str:
    """Return why a job fails. Older servers name no problem, and none does for a disabled job."""
    if problem is not None:
        cause = f"{' '.join(problem['cause'].split()):.200}{_last_line(problem)}"
        return f"{job['name']}  {cause}; see {problem['hint']}"
    last = "its last run" if job["failures"] <= 1 else f"its last {job['failures']} runs"
    return f"{job['name']}  {last} failed; see everbell logs {quote(job['name'])}"


def _last_line(problem: dict[str, Any] | None) -> str:
    return f": {problem['last_line']}" if problem and problem.get("last_line") else ""


def _read_status(api: Api) -> dict[str, Any]:
    """Return the sections of the status, in their order."""
    try:
        data = api.call("status_get")["data"]
    except NotFound:
        data = _read_older_status(api)
    sections = {name: data.get(name) or [] for name in SECTIONS}
    return sections | {
        "future_runs": data.get("future_runs", 0),
        "failed_work": data.get("failed_work", {}),
        "totals": data.get("totals", {}),
        "has_uncounted": data.get("has_uncounted", False),
    }


def _read_older_status(api: Api) -> dict[str, Any]:
    """Collect the status from a server of a release without ``GET /status``."""
    queued = api.call("runs_list", query={"state": "queued", "limit": 200})["data"]
    # Summaries of alerts wait on purpose.
    waiting = [one for one in queued if not one["id"].endswith(f"-{REST}")]
    for one in waiting[:SHOWN]:
        one["why"] = api.call("runs_get", one["id"])["data"].get("why")
    return {
        **api.call("cluster_get")["data"],
        "nodes": api.call("nodes_list")["data"],
        "holds": api.call("holds_list")["data"],
        "running": api.call("runs_list", query={"state": "running", "limit": 200})["data"],
        "waiting": waiting,
        "failing": api.pages("jobs_list", {"failing": True}, 50)["data"],
        "parked": api.pages("jobs_list", {"parked": True}, 50)["data"],
    }


def _show_nodes(nodes: list[dict[str, Any]], problems: list[dict[str, Any]]) -> None:
    from everbell.domain.records import FINISHING_ROLE, LIVING

    lines = [": ".join(filter(None, (problem["title"], problem["detail"]))) for problem in problems]
    _show_section("problems", lines[:SHOWN], len(lines))
    # The node that answers is alive, although it can't renew its lease.
    blocked = {problem["node"] for problem in problems if problem["code"] == "cannot_write"}
    living = [one for one in nodes if one["state"] in LIVING]
    up = [one for one in living if FINISHING_ROLE not in one["roles"]]
    # A node that was restarted is listed twice; one that was shut down is not missing.
    dead = {one["name"] for one in nodes if one["state"] == "dead"} - {one["name"] for one in up}
    hint = "" if up or blocked else "; start one with: everbell start"
    click.echo(f"nodes    {len(up)} of {len(up) + len(dead)} up{hint}")
    for one in up:
        # Not as a fraction, because callbacks run without a worker.
        load = f"{one['running']} running, {count(one['workers'], 'worker')}"
        load += f", {one['processes']} processes" if one.get("processes", 1) > 1 else ""
        click.echo(f"  {one['name']}  {one['state']}  {load}  {one['address']}".rstrip())
        if one["reason"]:
            prefix = "" if one["state"] == "up" else "starts no new runs: "
            click.echo(f"    {prefix}{plain(one['reason'])}")
    for one in living:
        if one not in up:
            runs = f"{one['running']} running, pid {one['pid']}"
            click.echo(f"  {one['name']}  {plain(one['reason']) or FINISHING_ROLE}: {runs}")
    for name in sorted(dead & blocked):
        click.echo(f"  {name}  running, but it starts no jobs until it can write")
    for name in sorted(dead - blocked):
        click.echo(f"  {name}  dead; if it won't return: everbell node remove {quote(name)}")


def _show_agents(agents: list[dict[str, Any]]) -> None:
    """Print how many agents are up, and those that take no runs."""
    off = [one for one in agents if one["state"] in {"dead", "left"}]
    if agents:
        click.echo(f"agents   {len(agents) - len(off)} of {len(agents)} up")
    lines = [f"{one['name']}  offline since {local_time(one['heartbeat_at'], None)}" for one in off]
    lines += [
        f"{one['name']}  starts no new runs: {plain(one['drained'] or 'draining')}"
        for one in agents
        if one not in off and (one["drained"] or one["state"] == "draining")
    ]
    for line in lines[:SHOWN] + ["`everbell agent list` shows all"] * (len(lines) > SHOWN):
        click.echo(f"  {line}")


def _show_section(
    heading: str, lines: Sequence[str], number: int | None = None, *, always: bool = False
) -> None:
    """Print a heading with the number of things below it; nothing if there are none."""
    if lines or always:
        click.echo(f"{heading:<7}  {len(lines) if number is None else number}")
    for line in lines:
        print_wrapped(line.rstrip(), 2)


def stall_text(stall: dict[str, Any]) -> str:
    """Return since when a job is stalled, and why."""
    since = local_time(stall["since"], stall["timezone"])
    cause = with_short_times(stall["cause"], stall["timezone"])
    return f"`{stall['job']}` is stalled since {since}: {cause}"
