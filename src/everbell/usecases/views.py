"""Converts records to their public form, for every interface."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import msgspec

from everbell import compat
from everbell.core.health.failures import last_line
from everbell.domain.audit import AuditEntry
from everbell.domain.cluster.replication import Replication
from everbell.domain.health.health import Problem
from everbell.domain.health.long_run import LongRun
from everbell.domain.job import Job
from everbell.domain.ledger.marks import planned_us
from everbell.domain.ledger.why import reason_text
from everbell.domain.pipelines.needs import Need
from everbell.domain.records import Credential, Hold, Project
from everbell.domain.rights.masking import masked
from everbell.domain.run import Attempt, Run
from everbell.domain.run_input import NO_INPUT, RunInput
from everbell.domain.schedule.explain import Slot
from everbell.domain.times import local_text
from everbell.shapes.forms import show
from everbell.shapes.job import JobOut
from everbell.shapes.ledger import (
    BackfillOut,
    FateOut,
    FilledSlot,
    FindingOut,
    JobFateOut,
    OutageOut,
    SimulateOut,
    SkippedOut,
    SlotOutcomeOut,
    VerifyOut,
    WaitOut,
    WhyOut,
)
from everbell.shapes.records import (
    AttemptOut,
    AuditOut,
    ClockChangeOut,
    ClusterOut,
    CreatorOut,
    CredentialOut,
    DownstreamOut,
    DownstreamRunOut,
    HoldOut,
    LongRunOut,
    NeedOut,
    NodeOut,
    PreviewOut,
    ProjectOut,
    ReplicationOut,
    RunInputOut,
    RunOut,
    SlotOut,
    StallOut,
)
from everbell.shapes.times import iso, iso_in, zone_or_utc
from everbell.usecases.cluster.nodes import ClusterStatus, NodeStatus
from everbell.usecases.context import Actor, Services
from everbell.usecases.ledger.backfill import Filled
from everbell.usecases.ledger.explain_run import SlotOutcome, Why
from everbell.usecases.ledger.simulate import JobResult, Simulated
from everbell.usecases.ledger.verify import Verified
from everbell.usecases.projects.projects import by_ids
from everbell.usecases.rights import control
from everbell.usecases.runs.skipping import Skipped
from everbell.usecases.schedule.preview import Preview
from everbell.usecases.urls.job_urls import url_of


def project(it: Project) -> ProjectOut:
    """Show a project."""
    return show(ProjectOut, it)


def credential(it: Credential, secret: str | None = None) -> CredentialOut:
    """Show a credential. Its secret is only included right after it was created."""
    return show(
        CredentialOut,
        it,
        created_by=show(CreatorOut, it.creator),
        old_secret_until=iso(it.old_until_us) if it.old_hash else None,
        api_secret=msgspec.UNSET if secret is None else secret,
    )


async def jobs(services: Services, actor: Actor, stored: Sequence[Job]) -> list[JobOut]:
    """Show jobs, with their projects and latest runs.

    The values of headers and variables are only shown to users who can change the job.
    """
    owners = await by_ids(services, {one.project_id for one in stored})
    ids = [one.id for one in stored]
    now_us = services.clock.now_us()
    last = await services.store.last_runs(ids, now_us) if stored else {}
    shown = [
        _job(one, owners.get(one.project_id), *last.get(one.id, (None, None))) for one in stored
    ]
    pairs = zip(shown, stored, strict=True)
    whole = await control.controlled(services, actor, stored)
    return [
        _with_urls(services, one, job) if job.id in whole else masked_job(one) for one, job in pairs
    ]


def _with_urls(services: Services, shown: JobOut, it: Job) -> JobOut:
    """Show a job's ping URL or start URL, to callers that can change the job."""
    return msgspec.structs.replace(
        shown,
        ping_url=url_of(services, it, "ping") or msgspec.UNSET,
        start_url=url_of(services, it, "start") or msgspec.UNSET,
    )


def masked_job(it: JobOut) -> JobOut:
    """Show a job without the values of its headers and variables."""
    job = it.action, it.check
    action, check = (None if one is None else masked(one) for one in job)
    return msgspec.structs.replace(it, action=action, check=check)


def _job(it: Job, owner: Project | None, last: Run | None, skipped: Run | None) -> JobOut:
    return show(
        JobOut,
        it.definition,
        it,
        project_uuid=owner.uuid if owner else "",
        project=owner.name if owner else "",
        next_run=iso(it.next_slot_us) if it.enabled else None,
        last_run=iso(last.started_us or last.key.slot_us) if last else None,
        last_status=last.state if last else None,
        copy_of=it.copy_of or msgspec.UNSET,
        last_skipped=iso(skipped.key.slot_us) if skipped else None,
        **compat.shown_fields(it.definition, iso(it.created_us)),
    )


# --- runs ----------------------------------------------------------------------------------------


async def runs(services: Services, stored: Sequence[Run]) -> list[RunOut]:
    """Show runs with the names of their jobs."""
    ids = sorted({one.key.job_id for one in stored})
    owners = {job.id: job for job in await services.store.get_jobs(ids)} if ids else {}
    return [run(one, owners.get(one.key.job_id)) for one in stored]


def run(it: Run, job: Job | None, attempts: Sequence[Attempt] | None = None) -> RunOut:
    """Show a run, with its earlier attempts if they are given."""
    slot_us = it.key.slot_us
    return show(
        RunOut,
        it,
        id=it.id,
        job_id=it.key.job_id,
        job_uuid=job.uuid if job else "",
        job=job.name if job else "",
        timezone=job.definition.timezone if job else "UTC",
        slot=iso(slot_us),
        duration_ms=_milliseconds(it.started_us, it.finished_us),
        lateness_ms=_milliseconds(planned_us(it), it.started_us),
        parent=it.parent or None,
        reason=it.reason_parts.text,
        why=reason_text(it),
        attempts=msgspec.UNSET
        if attempts is None
        else tuple(show(AttemptOut, one) for one in attempts),
    )


def need(it: Need) -> NeedOut:
    """Show a job that a run needs."""
    slot = None if it.slot_us is None else iso(it.slot_us)
    run_id = None if it.run is None else it.run.id
    return NeedOut(job=it.job, slot=slot, run=run_id, state=it.state, why=it.detail)


async def downstream(services: Services, stored: Sequence[Run], *, more: bool) -> DownstreamOut:
    """Show runs that wait for another one, or gave up."""
    shown = await runs(services, stored)
    brief = msgspec.convert(shown, tuple[DownstreamRunOut, ...], from_attributes=True)
    return DownstreamOut(runs=brief, more=more)


def _milliseconds(start_us: int | None, end_us: int | None) -> float | None:
    return None if start_us is None or end_us is None else (end_us - start_us) / 1000


def run_input(it: RunInput) -> RunInputOut | None:
    """Show the parameters of a run, without the values of variables."""
    return None if it == NO_INPUT else show(RunInputOut, it, env=tuple(it.env))


def skipped(it: Skipped) -> SkippedOut:
    """Show a skipped slot."""
    instead = None if it.run is None else run(it.run, it.job)
    return SkippedOut(skipped=run(it.row, it.job), instead=instead)


def filled(it: Filled, job: Job) -> BackfillOut:
    """Show the runs of a backfill."""
    slots = tuple(
        FilledSlot(
            at=iso(one.slot_us),
            local=iso_in(one.slot_us, job.definition.timezone),
            before=one.before,
            run=None if one.run is None else run(one.run, job),
        )
        for one in it.slots
    )
    return show(BackfillOut, it, slots=slots)


# --- explanations --------------------------------------------------------------------------------


def slot(it: Slot, zone: str) -> SlotOut:
    """Show a planned time in a zone."""
    return show(SlotOut, it, local=iso_in(it.at_us, zone))


def explained(schedule: str, seen: Preview) -> PreviewOut:
    """Show a schedule's explanation."""
    it = seen.explained
    zone = seen.timezone
    return PreviewOut(
        schedule=schedule,
        timezone=zone,
        description=it.words,
        warnings=it.warnings,
        next=tuple(slot(one, zone) for one in it.slots),
        excluded=tuple(slot(one, zone) for one in it.excluded),
        clock_changes=tuple(
            show(ClockChangeOut, one, local=iso_in(one.at_us, zone)) for one in it.changes
        ),
    )


def why(it: Why, job: Job) -> WhyOut:
    """Show why a job ran, or not."""
    zone = (job.definition if it.version is None else it.version.definition).timezone

    def outcome(slot: SlotOutcome | None) -> SlotOutcomeOut | None:
        if slot is None:
            return None
        return SlotOutcomeOut(
            at=iso(slot.at_us),
            local=iso_in(slot.at_us, zone),
            words=slot.summary.words,
            run=None if slot.run is None else run(slot.run, job),
        )

    compared = (
        it.comparison.facts(partial(local_text, zone=zone_or_utc(zone))) if it.comparison else []
    )
    return WhyOut(
        job_id=job.id,
        job=job.name,
        timezone=zone,
        at=iso(it.at_us),
        local=iso_in(it.at_us, zone),
        verdict=it.verdict.text,
        state=it.verdict.state,
        detail=it.verdict.detail,
        blocked=it.blocked,
        hint=it.hint,
        facts=(*map(": ".join, compared), *it.facts),
        version=None if it.version is None else it.version.version,
        slot=outcome(it.slot),
        before=outcome(it.before),
        after=outcome(it.after),
        beside=tuple(run(one, job) for one in it.beside),
        wait=it.wait and WaitOut(code=it.wait.code, text=it.wait.text, setting=it.wait.setting),
    )


def verified(it: Verified, stalled: tuple[StallOut, ...] = ()) -> VerifyOut:
    """Show a part of a verification."""
    return show(
        VerifyOut,
        it,
        stalled=stalled,
        from_=iso(it.from_us),
        to=iso(it.to_us),
        findings=tuple(
            show(
                FindingOut,
                one.finding,
                job_id=one.job.id,
                job=one.job.name,
                project_id=one.job.project_id,
                first=iso(one.finding.first_us),
                last=iso(one.finding.last_us),
                run=one.finding.run or None,
            )
            for one in it.findings
        ),
        next=None if it.cursor is None else str(it.cursor),
    )


def simulated(it: Simulated, takes_s: float) -> SimulateOut:
    """Show what an outage would do."""
    outages = tuple(
        OutageOut(
            from_=iso(one.from_us),
            to=iso(one.to_us),
            local_from=iso_in(one.from_us, it.zone),
            local_to=iso_in(one.to_us, it.zone),
        )
        for one in it.outages
    )
    jobs = tuple(_simulated_job(one) for one in it.jobs)
    after = None if it.after is None else str(it.after)
    return SimulateOut(timezone=it.zone, takes=takes_s, outages=outages, jobs=jobs, next=after)


def _simulated_job(it: JobResult) -> JobFateOut:
    job = it.job.definition
    zone = it.job.definition.timezone
    fates = tuple(
        show(
            FateOut,
            one.outcome,
            slot=iso(one.outcome.slot_us),
            local=iso_in(one.outcome.slot_us, zone),
            at=iso(one.outcome.at_us),
            local_at=None if one.outcome.at_us is None else iso_in(one.outcome.at_us, zone),
            until=iso(one.outcome.until_us),
            note=one.note,
        )
        for one in it.outcomes
    )
    return show(
        JobFateOut,
        it,
        job_id=it.job.id,
        job=it.job.name,
        project_id=it.job.project_id,
        timezone=zone,
        misfire=job.misfire.policy,
        overlap=job.overlap,
        fates=fates,
    )


# --- the rest ------------------------------------------------------------------------------------


def hold(it: Hold, target: str | None = None) -> HoldOut:
    """Show a hold; ``target`` is the name of its job or project."""
    return show(HoldOut, it, target=target, then=it.then if it.until_us is not None else None)


async def holds(services: Services, found: Sequence[Hold]) -> list[HoldOut]:
    """Show holds with the names of their jobs and projects."""
    job_ids = sorted({one.target_id for one in found if one.scope == "job"})
    stored = await services.store.get_jobs(job_ids) if job_ids else []
    owners = await by_ids(services, {one.target_id for one in found if one.scope == "project"})
    names = {("job", job.id): job.name for job in stored}
    names |= {("project", one.id): one.name for one in owners.values()}
    return [hold(one, names.get((one.scope, one.target_id))) for one in found]


def audit(it: AuditEntry) -> AuditOut:
    """Show an entry of the audit log."""
    return show(AuditOut, it, credential_id=it.credential_id or None)


def node(it: NodeStatus) -> NodeOut:
    """Show a node."""
    return show(NodeOut, it.node, it)


async def long_runs(services: Services, found: Sequence[LongRun]) -> tuple[LongRunOut, ...]:
    """Show runs that take much longer than usual."""
    stored = await services.store.get_jobs([one.run.key.job_id for one in found]) if found else []
    jobs_by_id = {job.id: job for job in stored}
    projects = await by_ids(services, {one.run.project_id for one in found})
    return tuple(
        LongRunOut(
            run=one.run.id,
            job=jobs_by_id[one.run.key.job_id].name,
            project=projects[one.run.project_id].name if one.run.project_id in projects else "",
            node=one.run.node,
            started_at=iso(one.run.started_us) or "",
            running_s=round(one.running_s, 1),
            usual_s=None if one.usual_s is None else round(one.usual_s, 1),
            blocked=one.blocked,
        )
        for one in found
        if one.run.key.job_id in jobs_by_id
    )


async def stalls(services: Services, found: Sequence[Problem]) -> tuple[StallOut, ...]:
    """Show why jobs need attention."""
    projects = await by_ids(services, {one.job.project_id for one in found})
    lines = [await last_line(services.store, one.run) for one in found]
    return tuple(
        StallOut(
            job_id=one.job.id,
            job=one.job.name,
            project=projects[one.job.project_id].name if one.job.project_id in projects else "",
            timezone=one.job.definition.timezone,
            since=iso(one.since_us) or "",
            cause=one.cause,
            hint=one.hint,
            code=one.code,
            last_line=line,
        )
        for one, line in zip(found, lines, strict=True)
    )


def cluster(
    it: ClusterStatus,
    long: tuple[LongRunOut, ...],
    stalled: tuple[StallOut, ...] = (),
    copies: Replication | None = None,
) -> ClusterOut:
    """Show how the work is spread, which runs take long, and which jobs are stalled."""
    return show(
        ClusterOut,
        it,
        dealt=it.assigned,
        nodes_alive=it.alive,
        load_ratio=it.ratio,
        long_runs=long,
        stalled=stalled,
        replication=copies and show(ReplicationOut, copies, may_fail=copies.may_fail),
    )
