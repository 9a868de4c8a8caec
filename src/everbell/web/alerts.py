"""Alerts: their list, form and messages."""

from __future__ import annotations

import asyncio
from typing import Any, NamedTuple

from starlette.responses import Response

from everbell.domain.alerts.alerts import REST
from everbell.domain.errors import ConflictError, NotFoundError
from everbell.domain.fields import MASK
from everbell.domain.job import Job, NotifyAction
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.jobs.selectors import covered_text
from everbell.domain.rights.masking import masked_addresses
from everbell.domain.run import Run, RunKey
from everbell.ports.store import JobFilter, Page
from everbell.shapes.job import Draft, as_body, to_draft
from everbell.usecases.alerts import alerts, coverage, deliveries
from everbell.usecases.alerts.deliveries import Delivery
from everbell.usecases.jobs import jobs
from everbell.usecases.recent import Pause
from everbell.usecases.runs import runs
from everbell.web.lists import SHOWN, lines, project_field, project_of, show_list, wanted
from everbell.web.render import page
from everbell.web.rows import run_row
from everbell.web.sheets import Field, Sheet, ask
from everbell.web.visit import Needs, Route, Visit, invalid

NAMED = 3
"""How many jobs the line of a summary names."""
_LISTS = ("to", "jobs", "tags")
_CHANGE_ALERT = Needs("change alerts", "write", control_of="id")
EVENTS = {
    "failure": "A job fails",
    "recovered": "It works again",
    "parked": "It is stopped after failures",
    "missed": "It misses a run",
    "late": "A run starts over 5 minutes late",
    "long": "A run takes much longer than usual",
    "short": "A run ends much sooner than usual",
    "skipped": "A run is skipped because others are active",
    "output": "A successful run writes output",
}


class Row(NamedTuple):
    """An alert with its last message. ``to`` has no URLs, which may contain tokens."""

    job: Job
    to: tuple[str, ...]
    last: Delivery | None


def _action(job: Job) -> NotifyAction:
    if not isinstance(job.definition.action, NotifyAction):
        raise NotFoundError(f"job `{job.name}` is not an alert")
    return job.definition.action


async def _covered(visit: Visit, job: Job) -> str:
    return covered_text(await coverage.covered(visit.services, visit.actor, job))


async def _row(visit: Visit, job: Job) -> Row:
    last = await deliveries.last(visit.services, visit.actor, job)
    return Row(job, masked_addresses(_action(job).to), last)


async def _rows(visit: Visit, where: JobFilter, part: Page) -> tuple[list[Row], int]:
    found, total = await jobs.list_all(visit.services, visit.actor, where, part)
    alerts = [job for job in found if kind_of(job.definition.action).sends_messages]
    return await asyncio.gather(*(_row(visit, job) for job in alerts)), total


async def failing(visit: Visit) -> list[Row]:
    """Return the enabled alerts whose last message didn't arrive."""

    async def search(_: Pause) -> list[Row]:
        rows = await _rows(visit, JobFilter(notifies=True, enabled=True), Page(limit=SHOWN))
        return [it for it in rows[0] if it.last and it.last.error]

    key = ("failing alerts", visit.actor.project_id)
    return await visit.services.recent.get(visit.services.clock, key, search) or []


@Route("GET", "alerts")
async def list_alerts(visit: Visit) -> Response:
    """List alerts, each with its last message."""
    rows, total = await _rows(visit, JobFilter(notifies=True, order="name"), wanted(visit))
    owners = (it.job.project_id for it in rows)
    covered = {row.job.id: await _covered(visit, row.job) for row in rows}
    return await show_list(visit, "alerts.html", total, owners, rows=rows, covered=covered)


@Route("GET", "alerts/{id}")
async def show_alert(visit: Visit) -> Response:
    """Show an alert with its latest messages."""
    job = await visit.job()
    to = masked_addresses(_action(job).to)
    found = await deliveries.recent(visit.services, visit.actor, job, SHOWN)
    about = await _subjects(visit, [it.run for it in found if it.run.parent])
    messages = [(run_row(it.run, job), it.error, about.get(it.run.id, "")) for it in found]
    return await page(visit, "alert.html", job=job, to=to, messages=messages, events=EVENTS)


async def _subjects(visit: Visit, messages: list[Run]) -> dict[str, str]:
    """Return the names of the jobs that each message is about, by its id."""
    services, actor = visit.services, visit.actor
    events = await deliveries.reported(services, actor, messages)
    causes = {run.key: RunKey.parse(run.parent).job_id for run in messages}
    known = await jobs.by_ids(services, actor, sorted(set(causes.values())))
    by_id, found = {it.id: it.name for it in known}, {}
    for run in messages:
        names = sorted({it.job for it in events[run.key]})
        more = f" and {len(names) - NAMED:,} more" if len(names) > NAMED else ""
        listed = ", ".join(names[:NAMED]) + more
        is_summary = run.key.trigger_id == REST
        cause = "A summary" if is_summary else by_id.get(causes[run.key], "A deleted job")
        found[run.id] = listed or cause
    return found


@Route("POST", "alerts/{id}/test", Needs("send test messages", "run"))
async def send_test(visit: Visit) -> Response:
    """Queue a test message."""
    job = await visit.job()
    _action(job)
    await runs.trigger(visit.services, job, actor=visit.actor)
    return visit.done(
        f"Test message queued. The alert covers {await _covered(visit, job)}", "alerts", job.id
    )


def _fields(name: str, action: NotifyAction, zone: str) -> list[Field]:
    to = masked_addresses(action.to)
    about = "One on each line: `ops@example.com`, `slack://...`, or `https://...` for a request."
    about += f" `{MASK}` keeps a stored address." if MASK in to else ""
    return [
        Field("name", "Name", value=name),
        Field("to", "Send to", "area", "\n".join(to), about),
        Field("on", "When", "checks", " ".join(action.on), options=EVENTS),
        Field("after", "Failed runs in a row before a message", value=str(action.after)),
        Field("jobs", "Only these jobs", "area", "\n".join(action.jobs), "One name on each line."),
        Field(
            "tags",
            "And jobs with these tags",
            value=" ".join(action.tags),
            hint="Without jobs and tags, it covers the whole project. `!noisy` leaves out a tag.",
        ),
        Field("per_hour", "Messages per hour, at most", value=str(action.per_hour)),
        Field("quiet", "Quiet hours", value=action.quiet, hint="Optional, such as `22:00-07:00`."),
        Field("timezone", "Time zone", value=zone),
    ]


def _draft(visit: Visit, before: dict[str, Any]) -> Draft:
    numbers = {name: visit.number(name) for name in ("after", "per_hour")}
    action = {
        "kind": "notify",
        "to": lines(visit, "to"),
        "on": visit.texts("on"),
        "jobs": lines(visit, "jobs"),
        "tags": visit.text("tags").replace(",", " ").split(),
        "quiet": visit.text("quiet"),
        **{name: value for name, value in numbers.items() if value is not None},
    }
    given = {"name": visit.text("name"), "timezone": visit.text("timezone") or "UTC"}
    return to_draft(before | given | {"action": action})[0]


@Route("GET POST", "alerts/new", Needs("create alerts", "write"), long_fields=_LISTS)
async def create_alert(visit: Visit) -> Response:
    """Create an alert."""

    async def create() -> Response:
        draft = await visit.services.offload.run(_draft, visit, {"project": project_of(visit)})
        try:
            [job] = await jobs.create(visit.services, visit.actor, [draft])
        except ConflictError as error:
            raise invalid("name", error.message) from None
        said = f"Created {job.name}. It covers {await _covered(visit, job)}"
        return visit.done(said, "alerts", job.id)

    action = await alerts.new_alert(visit.services, visit.actor)
    name, *others = _fields("", action, visit.zone)
    fields = (name, await project_field(visit), *others)
    text = "It reports the first event at once, and those that follow closely in one summary."
    return await ask(visit, Sheet("New alert", text, "Create", visit.url("alerts"), fields), create)


@Route("GET POST", "alerts/{id}/edit", _CHANGE_ALERT, long_fields=_LISTS)
async def edit_alert(visit: Visit) -> Response:
    """Change an alert, unless another request has changed it since the form was shown."""
    job = await visit.job()

    async def save() -> Response:
        draft = await visit.services.offload.run(_draft, visit, as_body(job))
        version = visit.number("version")
        visit.form["version"] = str(job.version)  # after a conflict, saving again replaces it
        saved = await jobs.change(visit.services, visit.actor, job.id, lambda _: draft, version)
        said = f"Saved {saved.name}. It covers {await _covered(visit, saved)}"
        return visit.done(said, "alerts", job.id)

    fields = _fields(job.name, _action(job), job.definition.timezone)
    fields.append(Field("version", "", "hidden", str(job.version)))
    owner = job.definition.owner
    text = f"It comes from `{owner}`, which can undo your changes." if owner else ""
    sheet = Sheet(f"Edit {job.name}", text, "Save", visit.url("alerts", job.id), fields)
    return await ask(visit, sheet, save)
