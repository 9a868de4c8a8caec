"""The checks of ``everbell doctor`` that need only the database and the nodes."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Sequence
from datetime import date
from typing import NamedTuple

from everbell.config.schema import Settings
from everbell.core.clones import second_instances
from everbell.core.lookup import all_jobs
from everbell.domain.agents.agents import is_online, latest_sessions
from everbell.domain.cluster.cluster_warnings import WITHOUT_ROLE
from everbell.domain.health.long_run import long_run_text
from everbell.domain.health.server import ServerProblem
from everbell.domain.job import US
from everbell.domain.jobs.holidays import day_of, running_out
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.machines.machines import has_containers
from everbell.domain.machines.takers import missing_roles
from everbell.domain.records import Node
from everbell.ports.store import JobFilter, Page, RunFilter, Store
from everbell.usecases.alerts import coverage
from everbell.usecases.alerts.alerts import unsent
from everbell.usecases.context import Actor, Services
from everbell.usecases.health import job_health
from everbell.usecases.health.long_runs import long_runs
from everbell.usecases.jobs import job_warnings
from everbell.usecases.jobs.referrers import broken_references
from everbell.usecases.machines import container_labels
from everbell.usecases.machines.machines import other_user, without_machine
from everbell.usecases.rights import control
from everbell.usecases.secrets import MISSING_KEY_HINT, missing_key

OK = "ok"
WARN = "warn"
BAD = "bad"
NAMED = 5
"""How many names a finding lists."""
_FINISHING_US = 86_400 * US


class Finding(NamedTuple):
    """One line of the report: severity, subject, what was found, how to fix it."""

    level: str
    what: str
    found: str
    hint: str = ""


async def examine(services: Services, actor: Actor) -> list[Finding]:
    """Check nodes, jobs, runs, alerts and secrets. Raises ForbiddenError."""
    actor.require("admin")
    actor.require_all_projects("check the server")
    store = services.store
    now_us = services.clock.now_us()
    work = await check_work(
        store, now_us, services.settings.sign_in.access, services.settings.engine.history_days
    )
    nodes = await store.list_nodes()  # before the time, or a new heartbeat would seem to be ahead
    of_nodes = check_nodes(nodes, services.clock.now_us(), services.own_problems())
    found = [*of_nodes, *await _stopped(store), *work]
    found += await check_alerts(store, services.settings)
    if all(it.what != "jobs" for it in found):
        found.append(Finding(OK, "jobs", "none is failing, overdue, parked or on hold"))
    if problem := await missing_key(store, services.keys_of_values):
        found.append(Finding(BAD, "secrets", problem, MISSING_KEY_HINT))
    return found


async def check_alerts(store: Store, settings: Settings) -> list[Finding]:
    """Find the reasons why a failure could go unheard."""
    return [Finding(WARN, "alerts", *gap) for gap in await coverage.find_gaps(store, settings)]


async def _stopped(store: Store) -> list[Finding]:
    groups = []
    for where, text, hint in (
        (JobFilter(parked=True), "parked or quarantined", "`everbell job resolve NAME`"),
        (
            JobFilter(held=True),
            "on hold",
            "`everbell hold list`, `everbell hold release ID --missed once`",
        ),
    ):
        groups.append((await store.list_jobs(where, Page(limit=NAMED)), text, hint))
    return [
        Finding(WARN, "jobs", f"{total} {text}: {_some([it.name for it in jobs], total)}", hint)
        for (jobs, total), text, hint in groups
        if total
    ]


async def _attention(store: Store, now_us: int) -> list[Finding]:
    """Name the jobs that need attention, and the causes that their output doesn't show."""
    total, problems, *_, is_cut = await job_health.search(store, now_us, limit=10)
    names = [
        f"{' '.join(it.job.name.split()):.60}" + f" ({it.failures} in a row)" * (it.failures > 1)
        for it in problems
    ]
    hint = "`everbell why NAME` shows the cause, `everbell logs NAME` the last output"
    text = f"{'at least ' * is_cut}{total} failing: {_some(names, total)}"
    found = [Finding(WARN, "jobs", text, hint)] * bool(total)
    for it in problems:
        if it.is_stall or it.code in {"lost", "gave_up"}:
            what = "stalled" if it.is_stall else "failing"
            # A node is up and could plan the job, so the fault is the server's.
            level = BAD if it.code == "waiting" and it.run is None else WARN
            found.append(Finding(level, what, f"job `{it.job.name}` {it.text}", f"`{it.hint}`"))
    return found


def _some(names: Sequence[str], total: int) -> str:
    return ", ".join(names[:NAMED]) + (", ..." if total > NAMED else "")


def is_alive(node: Node, now_us: int) -> bool:
    """Return whether a node has neither ended nor lost its lease."""
    return is_online(node, now_us)


def check_nodes(
    nodes: Sequence[Node], now_us: int, problems: Sequence[ServerProblem] = ()
) -> Iterable[Finding]:
    """Check that nodes are up, take runs, and agree on the time.

    ``problems`` are those of this machine. They can keep a running node from renewing its lease.
    """
    agents = latest_sessions(nodes)
    nodes = [it for it in nodes if not it.is_agent]
    if off := sorted(name for name, it in agents.items() if not is_alive(it, now_us)):
        text = f"{len(off)} of {len(agents)} offline: {_some(off, len(off))}"
        yield Finding(WARN, "agents", text, "start it there, or `everbell agent remove NAME`")
    elif agents:
        yield Finding(OK, "agents", f"{len(agents)} up")
    up = [one for one in nodes if is_alive(one, now_us) and not one.is_finishing]
    names = ", ".join(f"{one.name} ({one.state})" for one in up)
    if up:
        yield Finding(OK, "nodes", f"{len(up)} up: {names}")
    elif problems and any(node.state != "left" for node in nodes):
        yield Finding(WARN, "nodes", "no node reports, so nothing runs", problems[0].advice)
        return
    else:
        yield Finding(WARN, "nodes", "no node is up, so nothing runs", "`everbell start`")
    for problem in problems:
        if problem.code == "cannot_start_python":
            yield Finding(BAD, "nodes", problem.title, problem.detail)
    for role in missing_roles(nodes, now_us):
        text = f"no node has the role {role}, so {WITHOUT_ROLE[role]}"
        has_agent = any(is_alive(agent, now_us) for agent in agents.values())
        level = WARN if role == "worker" and has_agent else BAD
        yield Finding(level, "roles", text, f"start a node whose node.roles has {role}")
    for one in up:
        if one.heartbeat_us > now_us + 2_000_000:
            ahead = (one.heartbeat_us - now_us) / 1e6
            text = f"the clock of {one.name} is {ahead:.1f} s ahead of this machine's"
            yield Finding(BAD, "clock", text, "synchronize the clocks of all machines (NTP)")
        if one.state == "throttled":
            text = f"{one.name} starts no new runs: {one.reason or 'its limits are reached'}"
            yield Finding(WARN, "nodes", text, "see node.max_memory and node.max_cpu")
    dead = [one.name for one in nodes if one.state != "left" and not is_alive(one, now_us)]
    if dead:
        text = f"{len(dead)} crashed or were killed in the last 24 hours: {', '.join(dead[:5])}"
        yield Finding(WARN, "nodes", text, "check the system log, for example for lack of memory")


async def check_work(
    store: Store, now_us: int, rules: Sequence[str] = (), history_days: float = math.inf
) -> list[Finding]:
    """Find jobs that fail or can't start, long runs, clones, broken references and alerts.

    ``rules`` are the access rules, whose people count like keys.
    """
    found = await _attention(store, now_us)
    for problem in await second_instances(store, now_us):
        found.append(Finding(WARN, "agents", f"{problem.node} {problem.trouble}", problem.detail))
    if changed := await other_user(store):
        text = f"{len(changed)} imported jobs don't run as the user of their crontab"
        hint = "choose the user: `everbell job edit NAME --user root`"
        found.append(Finding(WARN, "jobs", f"{text}: {_some(changed, len(changed))}", hint))
    bound, _ = await store.list_jobs(JobFilter(bound=True, enabled=True), Page(limit=1000))
    waiting = await without_machine(store, [job.definition for job in bound], now_us)
    for name, why in list(waiting.items())[:10]:
        hint = "`everbell node list` shows the labels of nodes"
        found.append(Finding(WARN, "machines", f"job `{name}` can't run: {why}", hint))
    long = await long_runs(store, now_us)
    names = {job.id: job.name for job in await store.get_jobs([it.run.key.job_id for it in long])}
    for one in long:
        name = names.get(one.run.key.job_id, "?")
        hint = f"`everbell run cancel {one.run.id}`"
        text = long_run_text(name, one.running_s, one.usual_s, one.blocked)
        found.append(Finding(WARN, "long run", text, f"cancel it: {hint}"))
    found += [*await _still_finishing(store, now_us), *await _labels(store, now_us)]
    for job, name in (await broken_references(store))[:10]:
        text = f"`{job.name}` refers to job `{name}`, which doesn't exist"
        found.append(Finding(WARN, "jobs", text, f"create that job, or edit `{job.name}`"))
    needs = await job_warnings.of_needs(store, now_us, history_days)
    found += [Finding(WARN, "needs", it) for it in needs]
    found += [*await _chains(store, rules), *await _holidays(store, now_us)]
    # No alert reports that an alert can't send its messages.
    hint = "check notifications.smtp and the alert's addresses; messages are retried"
    failing = await unsent(store)
    return found + [
        Finding(WARN, "alerts", f"`{it}` can't send: {why}", hint) for it, why in failing
    ]


async def _still_finishing(store: Store, now_us: int) -> list[Finding]:
    """Find runs of over a day that keep a node from before a restart alive."""
    nodes = await store.list_nodes()
    old = {it.id: it for it in nodes if it.is_finishing and is_alive(it, now_us)}
    where = RunFilter(states=("running",), nodes=tuple(old))
    runs = await store.list_runs(where, 1000) if old else []
    runs = [it for it in runs if (it.started_us or now_us) < now_us - _FINISHING_US][:NAMED]
    names = {job.id: job.name for job in await store.get_jobs([it.key.job_id for it in runs])}
    return [
        Finding(
            WARN,
            "nodes",
            f"`{names.get(run.key.job_id, '?')}` has been running for over a day, and keeps"
            f" a node from before a restart alive ({old[run.node].name}, pid {old[run.node].pid})",
            f"cancel it: `everbell run cancel {run.id}`",
        )
        for run in runs
    ]


async def _labels(store: Store, now_us: int) -> list[Finding]:
    """Return the problems of the labels of containers, as their machines last reported them."""
    hosts = (it.host for it in await store.list_nodes() if has_containers(it.labels))
    found = []
    for host, report in (await container_labels.reports(store, hosts, now_us)).items():
        found += [
            Finding(WARN, "labels", f"on {host}: {text}", hint) for text, hint in report.problems
        ]
        found += [] if report.problems else [Finding(OK, "labels", f"those on {host} are valid")]
    return found


async def _chains(store: Store, rules: Sequence[str]) -> list[Finding]:
    """Find followers that don't start, and chains that couldn't be stored as they are today."""
    where = JobFilter(with_followers=True, without_copies=True)
    chained = [job async for job in all_jobs(store, where)]
    found = [Finding(WARN, "rights", it) for it in await control.stopped_links(store, chained)]
    for job in await control.unchecked_jobs(store, rules, chained):
        text = f"`{job.name}` feeds a command, with text that a user with fewer rights"
        if kind_of(job.definition.action).sends_messages:
            text += " can put into its messages"
            hint = "start the command after the job itself: `--then COMMAND:failure`"
        else:
            text += " may have chosen"
            hint = "check the job, then remove its followers (`--no-then`) and add them again"
        found.append(Finding(WARN, "rights", text, hint))
    return found


async def _holidays(store: Store, now_us: int) -> list[Finding]:
    """Find jobs whose excluded dates end soon, or have ended."""
    today = day_of(now_us)
    names = defaultdict[date, list[str]](list)
    where = JobFilter(with_exclusions=True, enabled=True, without_copies=True)
    async for job in all_jobs(store, where):
        if last := running_out(job.definition, today):
            names[last].append(job.name)
    hint = "`everbell job edit NAME --exclude @FILE` with a newer calendar, or remove the dates"
    return [
        Finding(
            WARN, "holidays", f"no date after {last} is excluded for {_some(some, len(some))}", hint
        )
        for last, some in sorted(names.items())[:10]
    ]
