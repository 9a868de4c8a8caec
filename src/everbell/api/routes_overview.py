"""All jobs at once: status, checks, sums, the ledger, coming slots, and changes as they happen."""

import dataclasses
from collections import Counter
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import get_args

from msgspec.structs import replace
from starlette.responses import Response, StreamingResponse

from everbell.api.call import JOB, NAMED, PROJECT, TIME, Call, Endpoint, Param, answer
from everbell.api.paging import PAGED, Paging
from everbell.api.routes_jobs import FILTERS, job_filter, project_ids
from everbell.domain.errors import EverbellError
from everbell.domain.fields import FOLDED_ABOVE, NEXT_RUNS
from everbell.domain.job import Job
from everbell.domain.ledger.sums import MAX_JOBS, ORDERS
from everbell.domain.times import DAY_US, MINUTE_US, US
from everbell.ports.store import PAGE_BYTES, JobFilter, RunFilter
from everbell.serving import ENDLESS
from everbell.serving.events import event
from everbell.serving.problems import ParameterError
from everbell.shapes.forms import show
from everbell.shapes.overview import (
    ChangedOut,
    CheckedOut,
    CountOut,
    DiagnosisOut,
    JobCountsOut,
    LedgerRowOut,
    NextRunOut,
    NextRunsOut,
    OutlookOut,
    StatusOut,
    StretchOut,
    TotalsOut,
)
from everbell.shapes.report import ReportOut
from everbell.shapes.times import iso
from everbell.usecases import holds, planned_holds
from everbell.usecases.context import as_key
from everbell.usecases.health import doctor, overview, status
from everbell.usecases.jobs import jobs
from everbell.usecases.jobs.changes import Changes
from everbell.usecases.ledger import report, timeline, totals
from everbell.usecases.projects import projects
from everbell.usecases.rights.credentials import check_still_valid
from everbell.usecases.schedule import next_runs, outlook

MAX_STEPS = 500
DEFAULT_STEPS = 100
MAX_ROWS = 50
MAX_STEP_S = 1_000_000_000
MAX_EVENTS = 1_000_000_000
_STEP = Param(
    "step",
    f"Seconds in a step; at most {MAX_STEPS} steps fit in the range (default: {DEFAULT_STEPS}).",
    {"type": "integer", "minimum": 1, "maximum": MAX_STEP_S},
)


@Endpoint("GET /status", "status_get", "read", answer=StatusOut, large=True)
async def get_status(call: Call) -> Response:
    """Show nodes, holds, active runs, and the jobs that need attention."""
    return answer(await status.status(call.services, call.actor))


@Endpoint("GET /doctor", "doctor", "admin", answer=list[DiagnosisOut])
async def diagnose(call: Call) -> Response:
    """Run the checks of ``everbell doctor`` that need only the database and the nodes."""
    diagnoses = await doctor.examine(call.services, call.actor)
    return answer([show(DiagnosisOut, **diagnosis._asdict()) for diagnosis in diagnoses])


@Endpoint("GET /job-counts", "jobs_count", "read", query=(PROJECT, *FILTERS), answer=JobCountsOut)
async def count_jobs(call: Call) -> Response:
    """Count all, failing, running, held, parked and disabled jobs."""
    where = await job_filter(call)
    groups = [group for group in overview.GROUPS if group != "finished"]
    sizes = await overview.group_sizes(call.services, call.actor, where, groups)
    return answer(JobCountsOut(groups=None if sizes is None else dict(sizes.items())))


@Endpoint(
    "GET /totals",
    "totals",
    "read",
    query=(Param("period", "Up to now (default: day).", {"enum": list(get_args(totals.Period))}),),
    answer=TotalsOut,
)
async def get_totals(call: Call) -> Response:
    """Sum up what happened to the slots of the last hour, day, week or month."""
    period: totals.Period = call.word("period", get_args(totals.Period)) or "day"
    sums = await totals.totals(call.services, call.actor, period)
    check = sums.check  # the last comparison of schedules and history; None = none yet
    marks = sums.marks  # slots by outcome, such as "ran" or "failed"
    checked = None
    if check is not None:
        checked = CheckedOut(
            at=iso(check.to_us),
            jobs=check.jobs,
            slots=check.slots,
            unaccounted=check.unaccounted.total(),
            other_findings=check.others,
        )
    counted_at = iso(sums.counted.at_us) if sums.counted else None
    by_mark: dict[str, int] = dict(marks.items())
    return answer(
        TotalsOut(
            period=period, at=counted_at, planned=marks.total(), marks=by_mark, checked=checked
        )
    )


@Endpoint(
    "GET /report",
    "report",
    "read",
    query=(
        PROJECT,
        Param("from", "Start of the period, ISO 8601 (default: a week before to).", TIME),
        Param("to", "End of the period, ISO 8601 (default: now).", TIME),
        Param("order", "The highest first (default: cpu).", {"enum": list(ORDERS)}),
        Param(
            "top",
            "How many jobs to show (default: all).",
            {"type": "integer", "minimum": 1, "maximum": MAX_JOBS},
        ),
    ),
    answer=ReportOut,
    large=True,
    errors=(413,),
)
async def get_report(call: Call) -> Response:
    """Compare each job's runs, failures, duration, CPU and memory with the period before."""
    where = RunFilter(
        project_ids=await project_ids(call),
        from_us=call.instant("from", past=True),
        to_us=call.instant("to", past=True),
        future=None,
    )
    order = call.word("order", tuple(ORDERS)) or "cpu"
    top = call.integer("top", MAX_JOBS, 1, MAX_JOBS)
    return answer(await report.compare(call.services, call.actor, where, order, top))


@Endpoint(
    "GET /ledger",
    "ledger",
    "read",
    query=(
        Param("jobs", f"Up to {MAX_ROWS} ids, separated by commas (default: all jobs).", NAMED),
        PROJECT,
        Param("from", "First slot, ISO 8601 (default: a day before to).", TIME),
        Param("to", "Last slot, ISO 8601 (default: now).", TIME),
        _STEP,
        *PAGED,
    ),
    answer=LedgerRowOut,
    many=True,
    large=True,
    errors=(413,),
)
async def get_ledger(call: Call) -> Response:
    """Show what happened to the slots of many jobs, merged by steps of time."""
    services = call.services
    actor = call.actor
    now_us = call.services.clock.now_us()
    to_us = _or_default(call.instant("to"), now_us)
    from_us = _or_default(call.instant("from"), to_us - DAY_US)
    step_us = _step_us(call, from_us, to_us)
    paging = Paging(call, int)
    paging.page = replace(paging.page, limit=min(call.limit(), MAX_ROWS), max_bytes=PAGE_BYTES)
    named_jobs = await _named_jobs(call)
    if named_jobs is not None:
        page = paging.by_position()
        page_jobs = named_jobs[page.offset :][: page.limit]
        total = len(named_jobs)
    else:
        query_filter = await job_filter(call)
        where = JobFilter(project_ids=query_filter.project_ids, without_alerts=True)
        page_jobs, total = await jobs.list_all(services, actor, where, paging.page)
    all_holds = await holds.list_all(services, actor)
    all_holds += await planned_holds.list_all(services, actor)
    rows = []
    for job in page_jobs:
        slots = await timeline.recorded(services, actor, job, (from_us, to_us), step_us)
        times = (from_us, now_us, to_us)
        # Add the slots that have no row in the history yet, such as planned and held ones.
        slots += await services.offload.run(timeline.undecided, job, all_holds, times, step_us)
        rows.append(_row(job, slots))
    return await paging.answer(rows, total, [(job.id,) for job in page_jobs])


async def _named_jobs(call: Call) -> list[Job] | None:
    if (text := call.typed("jobs")) is None:
        return None
    keys = list(dict.fromkeys(as_key(key.strip()) for key in text.split(",")))
    if len(keys) > MAX_ROWS:
        raise ParameterError(f"jobs has {len(keys)} items", hint=f"at most {MAX_ROWS}")
    return [await jobs.get(call.services, call.actor, key, call.typed("project")) for key in keys]


def _row(job: Job, slots: list[timeline.Stretch]) -> LedgerRowOut:
    stretches = tuple(
        StretchOut(
            mark=stretch.mark,
            first=iso(stretch.first_us),
            last=iso(stretch.last_us),
            slots=stretch.slots,
            why=stretch.why,
        )
        for stretch in sorted(slots, key=lambda stretch: stretch.first_us)
    )
    return LedgerRowOut(job_id=job.id, job=job.name, project_id=job.project_id, stretches=stretches)


@Endpoint(
    "GET /slots",
    "slots",
    "read",
    query=(
        Param("from", "Count slots after this time, ISO 8601 (default: now).", TIME),
        Param("to", "Last slot, ISO 8601 (default: a day after from).", TIME),
        _STEP,
    ),
    answer=OutlookOut,
    errors=(413,),
)
async def get_slots(call: Call) -> Response:
    """Count the coming slots of all jobs, and find the busiest minute."""
    from_us = _or_default(call.instant("from"), call.services.clock.now_us())
    to_us = _or_default(call.instant("to"), from_us + DAY_US)
    step_us = _step_us(call, from_us, to_us)
    # `outlook` computes with `services.background`, apart from any request. But here the caller
    # chooses the range, so use the request's executor, which limits its processor time.
    services = dataclasses.replace(call.services, background=lambda: call.services.offload)
    coming = await outlook.outlook(services, call.actor, (from_us, to_us), step_us, _no_pause)
    slots = sum(coming.slots.values(), Counter[int]())
    steps = tuple(CountOut(at=iso(step * step_us), count=slots[step]) for step in sorted(slots))
    # `peak` considers minutes that begin after its argument. Include the one that `from_us` is in.
    peak = coming.peak(from_us - MINUTE_US)
    busiest = None
    if peak is not None:
        minute_us, count = peak
        busiest = CountOut(at=iso(minute_us), count=count)
    return answer(OutlookOut(steps=steps, peak=busiest))


@Endpoint(
    "GET /next-runs",
    "next_runs",
    "read",
    query=(
        JOB,
        PROJECT,
        Param("from", "Start of the period, ISO 8601 (default: now).", TIME),
        Param("to", "End of the period, ISO 8601 (default: a day after from).", TIME),
        Param(
            "n",
            f"How many (default: {NEXT_RUNS.default}). Without job, a job with more than"
            f" {FOLDED_ABOVE} slots counts once.",
            {"type": "integer", "minimum": 1, "maximum": NEXT_RUNS.maximum},
        ),
        Param("retries", "Also list the automatic retries that wait.", {"type": "boolean"}),
    ),
    answer=NextRunsOut,
    large=True,
    errors=(413, 422),
)
async def get_next_runs(call: Call) -> Response:
    """List the slots and future runs of a period, for one job or for all."""
    services = call.services
    actor = call.actor
    request = next_runs.Request(
        from_us=call.instant("from"),
        to_us=call.instant("to"),
        job=await call.queried_job(),
        project_ids=await project_ids(call),
        limit=call.integer("n", NEXT_RUNS.default, 1, NEXT_RUNS.maximum),
        with_retries=bool(call.flag("retries")),
    )
    period = await next_runs.in_period(services, actor, request)
    projects_by_id = await projects.by_ids(services, {run.job.project_id for run in period.runs})
    runs = tuple(
        NextRunOut(
            at=iso(run.at_us),
            job_id=run.job.id,
            job=run.job.name,
            project=projects_by_id[run.job.project_id].name,
            timezone=run.job.definition.timezone,
            state=run.state,
            note=run.note,
            last=iso(run.last_us),
            run=run.run_id,
        )
        for run in period.runs
        if run.job.project_id in projects_by_id  # unless the project was deleted meanwhile
    )
    return answer(
        NextRunsOut(
            from_=iso(period.from_us), to=iso(period.to_us), runs=runs, is_cut=period.is_cut
        )
    )


async def _no_pause() -> None:
    """Don't pause, because the caller is waiting."""


def _or_default(at_us: int | None, default_us: int) -> int:
    return default_us if at_us is None else at_us


def _step_us(call: Call, from_us: int, to_us: int) -> int:
    """Return the length of a step in microseconds. Raises ParameterError."""
    if to_us < from_us:
        raise ParameterError("to is before from", hint="give the earlier time as from")
    length_s = (to_us - from_us) // US
    min_step_s = -(-length_s // MAX_STEPS)  # rounded up
    step_s = call.integer("step", length_s // DEFAULT_STEPS + 1, 1, MAX_STEP_S)
    if step_s < min_step_s:
        message = f"the range has more than {MAX_STEPS} steps"
        raise ParameterError(
            message, hint=f"give a step of at least {min_step_s}, or a shorter range"
        )
    return step_s * US


@Endpoint(
    "GET /events",
    "events",
    "read",
    query=(
        Param(
            "limit",
            "End after this many events (default: never).",
            {"type": "integer", "minimum": 1, "maximum": MAX_EVENTS},
        ),
    ),
    answer=ChangedOut,
    media="text/event-stream",
)
async def follow_changes(call: Call) -> Response:
    """Follow which jobs change, as server-sent events."""
    limit = call.integer("limit", MAX_EVENTS, 1, MAX_EVENTS)
    # Count the stream against the caller's limit until the response ends. ENDLESS makes a shutdown
    # close the connection instead of waiting for it.
    call.held.enter_context(call.share.following())
    call.request.scope[ENDLESS] = True
    events = _events(call, 1 if call.request.method == "HEAD" else limit)
    return StreamingResponse(
        await call.held.enter_async_context(aclosing(events)),
        media_type="text/event-stream",
        headers={"cache-control": "no-store", "x-accel-buffering": "no"},
    )


async def _events(call: Call, limit: int) -> AsyncGenerator[bytes]:
    changes: Changes = call.request.app.state.changes
    # Anything may have changed while the caller wasn't connected.
    yield event("changed", ChangedOut(jobs=(), others=True), None)
    try:
        async with aclosing(changes.follow(call.actor)) as reports:
            for _ in range(limit - 1):
                change = await anext(reports)
                await check_still_valid(call.services, call.actor)
                yield event("changed", ChangedOut(jobs=change.jobs, others=change.others), None)
    except EverbellError as error:
        yield event("error", {"code": error.code, "detail": error.message}, None)
