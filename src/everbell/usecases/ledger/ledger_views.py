"""The public forms of the results of ``backfill``, ``why``, ``verify`` and ``simulate``."""

from collections.abc import Iterable, Sequence
from functools import partial

from everbell.domain.job import Job
from everbell.domain.times import local_text
from everbell.domain.work.each_slot import as_planned
from everbell.shapes.forms import show
from everbell.shapes.ledger import (
    BackfillCancelOut,
    BackfillOut,
    CancelledRunsOut,
    FateOut,
    FilledSlot,
    FindingOut,
    JobFateOut,
    OutageOut,
    QuietOut,
    SimulateOut,
    SlotOutcomeOut,
    VerifyOut,
    WaitOut,
    WhyOut,
)
from everbell.shapes.records import (
    StallOut,
)
from everbell.shapes.times import iso, iso_in, zone_or_utc
from everbell.usecases.jobs.job_views import job_status
from everbell.usecases.ledger.explain_run import SlotOutcome, Why
from everbell.usecases.ledger.simulate import JobResult, Simulated
from everbell.usecases.ledger.verify import Verified
from everbell.usecases.runs.run_views import run
from everbell.usecases.work.backfill import Filled
from everbell.usecases.work.backfill_passes import Cancelled


def filled(results: Sequence[Filled]) -> BackfillOut:
    """Show the runs of a backfill, which has a result for each of its jobs."""
    slots = tuple(
        FilledSlot(
            at=iso(slot.slot_us),
            local=iso_in(slot.slot_us, result.job.definition.timezone),
            before=slot.before,
            run=None if slot.run is None else run(slot.run, result.job),
            job=result.job.name,
        )
        for result in results
        for slot in result.slots
    )
    return BackfillOut(
        started=results[0].started,
        slots=slots,
        done=sum(result.done for result in results),
        waiting=sum(result.waiting for result in results),
        more=sum(result.more for result in results),
    )


def cancelled_backfill(it: Cancelled, *, dry_run: bool) -> BackfillCancelOut:
    """Show the runs of a cancelled backfill."""
    jobs = tuple(
        CancelledRunsOut(job=step.job.name, queued=step.queued, active=len(step.runs) - step.queued)
        for step in it.jobs
    )
    return BackfillCancelOut(cancelled=not dry_run, jobs=jobs, more=it.more)


def why(explanation: Why, job: Job) -> WhyOut:
    """Show why a job ran, or not."""
    definition = job.definition if explanation.version is None else explanation.version.definition
    zone = definition.timezone

    def outcome(slot: SlotOutcome | None) -> SlotOutcomeOut | None:
        if slot is None:
            return None
        return SlotOutcomeOut(
            at=iso(slot.at_us),
            local=iso_in(slot.at_us, zone),
            words=slot.summary.words,
            run=None if slot.run is None else run(slot.run, job),
        )

    compared = []
    if explanation.comparison:
        compared = explanation.comparison.facts(partial(local_text, zone=zone_or_utc(zone)))
    shown_wait = None
    if wait := explanation.wait:
        shown_wait = WaitOut(code=wait.code, text=wait.text, setting=wait.setting)
    return WhyOut(
        job_id=job.id,
        job=job.name,
        timezone=zone,
        at=iso(explanation.at_us),
        local=iso_in(explanation.at_us, zone),
        verdict=explanation.verdict.text,
        state=explanation.verdict.state,
        detail=explanation.verdict.detail,
        blocked=explanation.blocked,
        hint=explanation.hint,
        facts=(*map(": ".join, compared), *explanation.facts),
        version=None if explanation.version is None else explanation.version.version,
        slot=outcome(explanation.slot),
        before=outcome(explanation.before),
        after=outcome(explanation.after),
        beside=tuple(run(other, job) for other in explanation.beside),
        wait=shown_wait,
        # Unlike `facts`, this names policies and other runs only if they are the cause.
        relevant_facts=(*map(": ".join, compared), *explanation.relevant_facts),
        status=job_status(explanation.status, job),
    )


def verified(verification: Verified, stalled: tuple[StallOut, ...] = ()) -> VerifyOut:
    """Show a part of a verification."""
    return show(
        VerifyOut,
        verification,
        stalled=stalled,
        from_=iso(verification.from_us),
        to=iso(verification.to_us),
        findings=tuple(
            show(
                FindingOut,
                located.finding,
                job_id=located.job.id,
                job=located.job.name,
                project_id=located.job.project_id,
                first=iso(located.finding.first_us),
                last=iso(located.finding.last_us),
                run=located.finding.run or None,
            )
            for located in verification.findings
        ),
        next=None if verification.cursor is None else str(verification.cursor),
    )


def simulated(simulation: Simulated, takes_s: float | None) -> SimulateOut:
    """Show what an outage would do."""
    zone = simulation.zone
    quiet_out = None
    if quiet := simulation.quiet:
        quiet_out = QuietOut(
            day=_periods(quiet.day, zone),
            week=_periods(quiet.week, zone),
            frequent=tuple(job.name for job in quiet.frequent),
            without_history=tuple(job.name for job in quiet.without_history),
        )
    return SimulateOut(
        timezone=zone,
        takes=takes_s or 0.0,
        outages=_periods(simulation.outages, zone),
        jobs=tuple(_simulated_job(job_result) for job_result in simulation.jobs),
        next=None if simulation.after is None else str(simulation.after),
        quiet=quiet_out,
    )


def _periods(periods: Iterable[tuple[int, int]], zone: str) -> tuple[OutageOut, ...]:
    return tuple(
        OutageOut(
            from_=iso(from_us),
            to=iso(to_us),
            local_from=iso_in(from_us, zone),
            local_to=iso_in(to_us, zone),
        )
        for from_us, to_us in periods
    )


def _simulated_job(job_result: JobResult) -> JobFateOut:
    definition = as_planned(job_result.job.definition)
    zone = definition.timezone
    fates = tuple(
        show(
            FateOut,
            fate.outcome,
            slot=iso(fate.outcome.slot_us),
            local=iso_in(fate.outcome.slot_us, zone),
            at=iso(fate.outcome.at_us),
            local_at=None if fate.outcome.at_us is None else iso_in(fate.outcome.at_us, zone),
            until=iso(fate.outcome.until_us),
            note=fate.note,
        )
        for fate in job_result.outcomes
    )
    return show(
        JobFateOut,
        job_result,
        job_id=job_result.job.id,
        job=job_result.job.name,
        project_id=job_result.job.project_id,
        timezone=zone,
        misfire=definition.misfire.policy,
        overlap=definition.overlap,
        fates=fates,
        takes=job_result.takes_s,
    )
