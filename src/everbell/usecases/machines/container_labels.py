"""Keeps the jobs of a machine in step with the labels of its containers.

If the Compose service ``shop/db`` has the labels ``everbell.dump.schedule`` and
``everbell.dump.command``, they define the job ``shop-db-dump``. So a job's name begins with its
*target*, the service or container in which it runs. Its ``owner`` is ``containers:HOST``.

Jobs are never deleted, because their history would go with them. One whose label is gone is
disabled and tagged. If the label returns, the tag shows that it wasn't a person who disabled the
job, so it is enabled again.
"""

import contextlib
import logging
from collections import defaultdict
from collections.abc import Iterable
from typing import Any

import msgspec
from msgspec.structs import replace

from everbell.compat.container_labels import Labeled, Problem, Refused, read_labels
from everbell.core.health.records import keep_in_view
from everbell.core.lookup import all_jobs
from everbell.domain import meta_keys
from everbell.domain.errors import ConflictError, LimitError, NotFoundError, UserError
from everbell.domain.job import Job
from everbell.domain.jobs.actions import ContainerAction
from everbell.domain.jobs.tags import GONE_TAG, tag_facts, without_tag
from everbell.domain.machines.containers import (
    LABELS_AUTHOR,
    OWNER_PREFIX,
    ContainerList,
    within_limits,
)
from everbell.domain.messages import Text
from everbell.domain.projects.project import Project
from everbell.domain.rights.levels import SCOPES
from everbell.domain.times import US
from everbell.ports.store import DefinitionStore, JobFilter, Store
from everbell.shapes.job import to_draft
from everbell.shapes.job_draft import Draft
from everbell.usecases.agents import machine_names
from everbell.usecases.context import Actor, Services
from everbell.usecases.files import apply
from everbell.usecases.files.request import ApplyRequest
from everbell.usecases.jobs import job_warnings, jobs
from everbell.usecases.jobs.stored_traps import Change
from everbell.usecases.projects import projects

log = logging.getLogger(__name__)

LABELS = Actor(name=LABELS_AUTHOR, scopes=SCOPES)
GONE_US = 300 * US
"""How long a container or label may be missing, as during an update, before its job is disabled."""
FRESH_US = 600 * US
"""An older report is from a machine that no longer reads labels."""
MAX_JOBS = 2000
"""Maximum jobs of one machine, including disabled ones."""
MAX_PROBLEMS = 100


class Report(msgspec.Struct, frozen=True):
    """The outcome of the last update for a machine."""

    at_us: int = 0
    problems: tuple[Problem, ...] = ()
    missing: dict[int, int] = {}
    """By job id, since when (us) the label of each enabled job has been gone."""


def _decode_report(stored: str) -> Report:
    return msgspec.json.decode(stored or "{}", type=Report)


async def reports(store: DefinitionStore, hosts: Iterable[str], now_us: int) -> dict[str, Report]:
    """Return the recent reports of these machines."""
    reports_by_host = {
        host: _decode_report(await store.read_meta(meta_keys.container_labels(host)))
        for host in sorted(set(hosts))
    }
    return {
        host: report for host, report in reports_by_host.items() if now_us - report.at_us < FRESH_US
    }


async def update(services: Services, host: str, project: int | str, listed: ContainerList) -> None:
    """Store the jobs of a machine's labels, and a report. Raises StoreError.

    ``project``: an id, or a name, which is created; "" = the default project. Nothing in ``listed``
    can choose the project, the machine or the owner of a job.
    """
    key = meta_keys.container_labels(host)
    before = _decode_report(await services.store.read_current_meta(key))
    now_us = services.clock.now_us()
    report = replace(before, at_us=now_us)
    try:
        if list_problem := within_limits(listed).problem:
            raise UserError(list_problem)
        report = await _update(services, host, await _project(services, project), listed, report)
    except UserError as error:
        text = f"no job of a label is updated: {error.message}"
        report = replace(report, problems=(Problem(text, error.hint),))
    shown = (Problem(*map(_printable, problem)) for problem in report.problems[:MAX_PROBLEMS])
    report = replace(report, problems=tuple(shown))
    for problem in report.problems:
        if problem not in before.problems:
            log.warning("containers on %s: %s", host, "; ".join(filter(None, problem)))
    await services.store.overwrite_meta(key, msgspec.json.encode(report).decode())


def _printable(text: str) -> str:
    return "".join(character if character.isprintable() else " " for character in text[:1000])


async def _project(services: Services, key: int | str) -> Project:
    if not key:
        return await projects.default(services, LABELS)
    try:
        return await projects.find(services, LABELS, key)
    except NotFoundError:
        if isinstance(key, int):
            raise
        return await projects.create(services, LABELS, key)


async def _update(
    services: Services, host: str, project: Project, listed: ContainerList, report: Report
) -> Report:
    """Create, change and disable the machine's jobs; return ``report`` with the new findings."""
    labels = await services.offload.run(read_labels, listed)
    owner = OWNER_PREFIX + host
    run_on = f"host={host}"
    where = JobFilter(run_on=run_on, owner=owner, kind="container")
    own_jobs = [job async for job in all_jobs(services.store, where)]

    # Group the labels by the job name that they claim; two containers can claim the same one. A job
    # is `gone` if no label claims it, or the machine's labels go to another project.
    claims = defaultdict[str, list[Labeled | Refused]](list)
    for label in labels:
        if label.name:
            claims[label.name].append(label)
    gone = [
        job
        for job in own_jobs
        if job.project_id != project.id
        or not any(_may_have(claim, job) for claim in claims.get(job.name, ()))
    ]
    if len(claims) + len(gone) > MAX_JOBS:
        message = f"the machine would have {len(claims) + len(gone)} jobs from labels"
        raise LimitError(message, hint=f"at most {MAX_JOBS}; delete those with the tag {GONE_TAG}")

    # Read the jobs that already have those names, whoever owns them.
    named = [(project.id, name) for name in claims if name.isprintable()]
    namesakes = await services.store.named_jobs(named) if named else []
    stored = {
        job.name: job for job in namesakes if job.project_id == project.id and not job.is_retired
    }
    abandoned = await _abandoned(services.store, stored.values(), owner)

    # Store each label's job. A `Refused` label is invalid, and leaves its job as it is.
    problems = []
    if listed.ofelia and listed.is_ofelia_running:
        problems.append(Problem("Ofelia is running too, so jobs may run twice", "stop it"))
    for label in labels:
        job = stored.get(label.name)
        if isinstance(label, Refused):
            problems.append(label.problem)
            if job and job.enabled and job.definition.owner == owner and _may_have(label, job):
                text = f"the job `{job.name}` keeps its earlier definition"
                problems.append(Problem(text, "correct its labels, or disable it"))
            continue
        try:
            _check_name(label, claims[label.name], job, owner, is_abandoned=label.name in abandoned)
            _check_command(label, job)
            await _store(services, project, label.body | {"run_on": run_on, "owner": owner}, job)
            problems += label.notes
        except UserError as error:
            problems.append(_problem_of(label, error))
        await services.clock.sleep(0)  # hundreds of jobs must not delay a run

    # Disable the jobs whose labels have been gone for a while.
    missing = {job.id: report.missing.get(job.id, report.at_us) for job in gone if job.enabled}
    for job in gone:
        if job.enabled and report.at_us - missing[job.id] >= GONE_US:
            await _disable(services, job)
    return replace(report, problems=tuple(dict.fromkeys(problems)), missing=missing)


def _problem_of(label: Labeled, error: UserError) -> Problem:
    """Return the first problem of an error, with the place of the label and the job's field."""
    first = error.problems[0] if error.problems else error
    field = getattr(first, "pointer", "").removeprefix("/").removeprefix("action/")
    message = f"{field} {first.message}" if field else first.message
    return Problem(f"{label.place}: {message}", str(first.hint))


async def _abandoned(store: Store, stored_jobs: Iterable[Job], owner: str) -> set[str]:
    """Return the names of those jobs that come from the labels of a removed machine."""
    hosts_by_job = {
        job.name: job.definition.owner.removeprefix(OWNER_PREFIX)
        for job in stored_jobs
        if job.definition.owner.startswith(OWNER_PREFIX) and job.definition.owner != owner
    }
    if not hosts_by_job:
        return set()
    machines = await machine_names(store)
    return {name for name, host in hosts_by_job.items() if host not in machines}


def _target(job: Job) -> str:
    action = job.definition.action
    if not isinstance(action, ContainerAction):
        return ""
    return action.service or action.container


def _may_have(label: Labeled | Refused, job: Job) -> bool:
    """Return whether a label may control the stored job that has the name which it claims.

    Names are ambiguous: ``shop-db-dump`` may be ``dump`` of the container ``shop-db``, or
    ``db-dump`` of ``shop``. If the job runs in another target that fits its name, it belongs to
    that target. If its target doesn't fit the name, a person has edited the job, and the label sets
    it back.
    """
    target = _target(job)
    return target == label.target or not job.name.startswith(f"{target.replace('/', '-')}-")


def _check_name(
    label: Labeled,
    claims: list[Labeled | Refused],
    stored: Job | None,
    owner: str,
    *,
    is_abandoned: bool,
) -> None:
    """Raise ConflictError unless a label has the sole right to its job's name.

    ``is_abandoned``: the stored job is that of a removed machine, so another one may take it over.
    """
    stored_owner = stored.definition.owner if stored else ""
    is_foreign = stored_owner != owner and not is_abandoned
    # The owner alone doesn't prove that the job comes from labels, because any user can write that
    # field. So the job must also run in a container, which only a user with all rights can arrange.
    if stored and (is_foreign or not _target(stored)):
        whose = (
            f"belongs to {stored_owner}" if stored_owner not in {"", owner} else "exists already"
        )
        hint = "rename one of them, or use another project for this machine's labels"
        if is_foreign and stored_owner.startswith(OWNER_PREFIX):
            hint += "; if this machine replaces that one, remove that agent or node"
        raise ConflictError(f"the job `{stored.name}` {whose}", hint=hint)
    if stored and not _may_have(label, stored):
        hint = f"rename the label; if the job has moved, edit it to run in {label.target}"
        raise ConflictError(f"the job `{stored.name}` belongs to {_target(stored)}", hint=hint)
    valid_claims = [claim for claim in claims if stored is None or _may_have(claim, stored)]
    if len(valid_claims) > 1:
        message = f"other labels also give the job `{label.name}`"
        raise ConflictError(message, hint="rename one of them")


def _check_command(label: Labeled, stored: Job | None) -> None:
    """Raise UserError if a label's command has a problem, unless its job has that command."""
    if label.command_problem is None:
        return
    stored_argv = () if stored is None else getattr(stored.definition.action, "argv", ())
    if list(stored_argv) != label.body["action"]["argv"]:
        raise UserError(label.command_problem.text, hint=label.command_problem.hint)


async def _store(
    services: Services, project: Project, body: dict[str, Any], stored: Job | None
) -> None:
    """Create or change one job. Raises UserError."""
    draft, _ = to_draft(body, zone=services.settings.server.timezone)
    if stored is not None and stored.definition == draft.definition:
        return

    # Apply it like a file with one job. That leaves `enabled` alone unless it is `given`, so a job
    # that a person has disabled stays so, and one whose label is back is enabled.
    is_back = stored is not None and tag_facts(stored.definition.tags).is_container_gone
    request = ApplyRequest(
        drafts=(draft,),
        given=(frozenset({"enabled"} if is_back else ()),),
        owner=body["owner"],
        project=project.id,
        days=1,  # the length of the preview of run times, which isn't shown here
        is_part=True,  # so that the owner's other jobs aren't read
        take_over=stored is not None and stored.definition.owner != body["owner"],
    )
    await apply.apply(services, LABELS, request)
    if stored is None:
        advice: list[Text] = await job_warnings.of_new(services, [draft.definition])
        advice += await job_warnings.of_traps(services, [Change(project.id, draft.definition)])
        for text in advice:
            log.warning("%s", text)
    for field in ("schedule", "action"):
        if stored and getattr(stored.definition, field) != getattr(draft.definition, field):
            log.info("job %s has a new %s, to match its labels", stored.name, field)


async def _disable(services: Services, job: Job) -> None:
    # A job has at most 32 tags, and one is added.
    tags = without_tag(job.definition.tags, GONE_TAG)[:31]
    draft = Draft(definition=replace(job.definition, tags=(*tags, GONE_TAG)), enabled=False)
    now_us = services.clock.now_us()
    # A person didn't choose this, so have the health checks report that the job's container is
    # gone.
    await keep_in_view(services.store, job.id, lambda record: replace(record, gone_us=now_us))
    with contextlib.suppress(ConflictError, NotFoundError):  # a person has just changed it
        await jobs.change(services, LABELS, job.id, lambda _: draft, job.version)
        log.warning("job %s is disabled: its container or label is gone", job.name)
