"""Turns the text of a crontab into jobs that can be created. It stores nothing."""

from __future__ import annotations

from itertools import count
from typing import Any, NamedTuple

from everbell.compat.crontab import Choices, Crontab, files, job_bodies
from everbell.core.lookup import all_jobs
from everbell.domain.errors import FieldProblem, NotFoundError, ValidationError
from everbell.domain.job import Job
from everbell.ports.store import JobFilter
from everbell.shapes.times import zone_of
from everbell.usecases.context import Actor, Services
from everbell.usecases.projects import projects

MAX_TEXT = 100_000
"""Maximum characters of a crontab."""


class Converted(NamedTuple):
    """A crontab with the body of a job for each of its entries.

    ``existing``: by line, the stored jobs with that line's command and schedule.
    """

    crontab: Crontab
    bodies: list[dict[str, Any]]
    existing: dict[int, Job]


async def convert(
    services: Services,
    actor: Actor,
    text: str,
    *,
    timezone: str = "UTC",
    system: bool = False,
    project: int | str | None = None,
) -> Converted:
    """Return the jobs of a crontab; one whose name another job has gets a number.

    ``system``: each line names a user. Lines that can't be read are in ``crontab.errors``. Raises
    ValidationError, NotFoundError (project).
    """
    actor.require("read")
    crontab = await _parsed(services, text, timezone, system=system)
    owner = await _project_id(services, actor, project)
    bodies, existing = job_bodies(crontab, Choices()), {}
    stored: set[str] = set()
    wanted = {(tuple(body["action"]["argv"]), body["schedule"]) for body in bodies}
    same: dict[tuple[tuple[str, ...], str | None], list[Job]] = {}
    if owner:
        async for job in all_jobs(services.store, JobFilter(project_ids=(owner,))):
            stored.add(job.name)
            key = (tuple(getattr(job.definition.action, "argv", ())), job.definition.schedule)
            if key in wanted:
                same.setdefault(key, []).append(job)
    taken = stored | {body["name"] for body in bodies}
    for entry, body in zip(crontab.entries, bodies, strict=True):
        if found := same.get((tuple(body["action"]["argv"]), body["schedule"])):
            existing[entry.line] = found.pop(0)
        elif entry.name in stored:
            body["name"] = next(it for n in count(2) if (it := f"{entry.name}-{n}") not in taken)
            taken.add(body["name"])
    return Converted(crontab, bodies, existing)


async def _parsed(services: Services, text: str, timezone: str, *, system: bool) -> Crontab:
    """Read a crontab as the command line reads one from stdin. Raises ValidationError."""
    if len(text) > MAX_TEXT:
        raise ValidationError.of(FieldProblem("/text", f"is longer than {MAX_TEXT} characters"))
    if zone_of(timezone) is None:
        problem = FieldProblem("/timezone", "is not a time zone", hint="such as Europe/Berlin")
        raise ValidationError.of(problem)
    now_us = services.clock.now_us()
    text = text.removeprefix("\ufeff").removesuffix("\n") + "\n"
    [crontab], _ = await services.offload.run(
        lambda: files.read_crontabs("-", lambda _: text, timezone, None, now_us, system=system)
    )
    if len(crontab.entries) > (most := services.settings.api.max_batch):
        hint = f"at most {most} at once (setting api.max_batch)"
        problem = FieldProblem("/text", f"has {len(crontab.entries)} jobs", hint=hint)
        raise ValidationError.of(problem)
    return crontab


async def _project_id(services: Services, actor: Actor, key: int | str | None) -> int:
    """Return the id of the jobs' project; 0 = the default one, which doesn't exist yet."""
    try:
        own = actor.project_id or projects.DEFAULT_PROJECT
        return (await projects.find(services, actor, own if key is None else key)).id
    except NotFoundError:
        if key is not None:
            raise
        return 0
