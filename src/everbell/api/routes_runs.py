"""Runs and their output: list, show, follow, cancel and retry."""

from __future__ import annotations

import re
from typing import get_args

from msgspec import UNSET
from msgspec.structs import replace
from starlette.responses import Response, StreamingResponse

from everbell.api.call import LIMIT, NAMED, PROJECT, Call, Endpoint, Param, answer, some_of
from everbell.api.routes_jobs import project_ids
from everbell.api.stream import follow, plain
from everbell.domain.cluster.formats import Since
from everbell.domain.errors import NotFoundError, UserError
from everbell.domain.job import Job
from everbell.domain.run import Run, RunKey, State, Trigger
from everbell.ports.store import RunFilter
from everbell.serving.problems import ParameterError
from everbell.shapes.overview import LineOut, LinesOut
from everbell.shapes.records import PageOut, RunOut, RunRetryIn, WorkOut
from everbell.shapes.times import iso
from everbell.usecases import views
from everbell.usecases.cluster import nodes
from everbell.usecases.jobs import jobs, text_search
from everbell.usecases.ledger.explain_run import why_run
from everbell.usecases.ledger.run_lists import explained_runs
from everbell.usecases.pipelines import slot_graph
from everbell.usecases.runs import future_runs, output_lines, runs

MAX_OFFSET = 1 << 60
MAX_LINES = 1000
LINES_BYTES = 500_000
_INCLUDED = ("node_name", "work")
_EVENT_ID = re.compile(r"(?:([0-9]{1,7})-)?([0-9]{1,18})\Z")


_RUN_QUERY = (
    Param("job", "Id or uuid of a job; its name together with project.", NAMED),
    PROJECT,
    Param("state", "States, separated by commas.", some_of(get_args(State))),
    Param("trigger", "Triggers, separated by commas.", some_of(get_args(Trigger))),
    Param("from", "First slot, ISO 8601.", {"type": "string", "format": "date-time"}),
    Param("to", "Last slot, ISO 8601.", {"type": "string", "format": "date-time"}),
    Param(
        "running_at",
        "Only runs that ran during the minute from this time, ISO 8601.",
        {"type": "string", "format": "date-time"},
    ),
    Param("node", "Names, hosts or ids of nodes, separated by commas.", NAMED),
    Param("late", "Only runs that started over a second late.", {"type": "boolean"}),
    Param(
        "waiting",
        "Only runs that wait for a limit, a node or their retry, whether queued or claimed.",
        {"type": "boolean"},
    ),
    Param("parent", "Only the followers of the run with this id.", NAMED),
    Param("without_alerts", "Leave out the messages of alerts.", {"type": "boolean"}),
    Param(
        "future",
        "Runs that are requested for a later time: only those, soonest first and with `page.total`;"
        " or none of them.",
        {"type": "boolean"},
    ),
    Param("grep", "Only runs that printed this plain text. A page may be empty.", NAMED),
    Param("include", "Fields to add, separated by commas.", some_of(_INCLUDED)),
    LIMIT,
    Param(
        "cursor",
        "page.next from the previous response.",
        {"type": "string", "pattern": "^[0-9]{1,18}-[0-9]{1,18}(-[0-9A-Za-z-]{0,64})?$"},
    ),
)
_DOWNSTREAM = Param("downstream", "Add the runs that gave up waiting for it.", {"type": "boolean"})
_OUTPUT_QUERY = (
    Param("follow", "Server-sent events until the run ends.", {"type": "boolean"}),
    Param(
        "attempt",
        "Which attempt; default: the last.",
        {"type": "integer", "minimum": 1, "maximum": 1_000_000},
    ),
    Param(
        "offset",
        "Number of bytes to skip.",
        {"type": "integer", "minimum": 0, "maximum": MAX_OFFSET},
    ),
)


@Endpoint("GET /runs", "runs_list", "read", query=_RUN_QUERY, answer=RunOut, many=True)
async def list_runs(call: Call) -> Response:
    """List runs, latest first."""
    limit = call.limit()
    where = await _filter(call)
    if where is None:
        return answer([], page=PageOut(limit=limit, next=None))
    before = _cursor(call)
    lines: dict[str, str] = {}
    if text := call.typed("grep"):
        found, lines, rest = await text_search.runs_with(
            call.services, call.actor, where, text, limit=limit, before=before
        )
        more = rest.id if rest else None
    else:
        found = await runs.list_all(call.services, call.actor, where, limit + 1, before)
        more = found[limit - 1].id if len(found) > limit else None
    shown = await explained_runs(call.services, found[:limit])
    if text:
        shown = [replace(one, matching_line=lines[one.id]) for one in shown]
    included = call.words("include", _INCLUDED)
    if "work" in included:
        shown = await _with_work(call, found[:limit], shown)
    if "node_name" in included:
        shown = await _with_node_names(call, shown)
    total = await future_runs.count(call.services, call.actor, where) if where.future else UNSET
    return answer(shown, page=PageOut(limit=limit, next=more, total=total))


@Endpoint("GET /runs/{id}", "runs_get", "read", query=(_DOWNSTREAM,), answer=RunOut)
async def get_run(call: Call) -> Response:
    """Show a run with its earlier attempts, and the jobs that it needs."""
    run = await runs.get(call.services, call.actor, call.key)
    job = await _job(call, run)
    shown = views.run(run, job, await runs.attempts(call.services, run))
    received = views.run_input(await runs.input_of(call.services, call.actor, run))
    why = shown.why if job is None else await why_run(call.services, run, job)
    needs = [] if job is None else await slot_graph.run_needs(call.services, call.actor, job, run)
    shown = replace(shown, needs=tuple(map(views.need, needs)))
    [shown] = await _with_work(call, [run], [shown])
    if call.flag("downstream") and job is not None:
        found = await slot_graph.run_downstream(call.services, call.actor, job, run)
        behind = [it for it, _ in found.runs]
        shown = replace(
            shown, downstream=await views.downstream(call.services, behind, more=found.has_more)
        )
    return answer((await _with_node_names(call, [replace(shown, input=received, why=why)]))[0])


async def _with_work(call: Call, stored: list[Run], shown: list[RunOut]) -> list[RunOut]:
    works = {
        key.id: WorkOut(id=work.key.id, run=work.deciding.id, state=work.deciding.state)
        for key, work in (await runs.works_of(call.services, call.actor, stored)).items()
    }
    return [replace(run, work=works[run.id]) for run in shown]


async def _with_node_names(call: Call, shown: list[RunOut]) -> list[RunOut]:
    ids = [str(one.node) for one in shown]  # type: ignore[attr-defined]
    names = await nodes.names(call.services, call.actor, ids)
    return [replace(one, node_name=names.get(it)) for one, it in zip(shown, ids, strict=True)]


@Endpoint(
    "GET /runs/{id}/lines",
    "runs_lines",
    "read",
    query=(
        _OUTPUT_QUERY[1],
        Param("before", "Only lines that begin before this byte offset.", _OUTPUT_QUERY[2].schema),
        Param(
            "limit",
            "Maximum lines (default: 100).",
            {"type": "integer", "minimum": 1, "maximum": MAX_LINES},
        ),
    ),
    answer=LinesOut,
    errors=(413,),
)
async def get_lines(call: Call) -> Response:
    """Show the last lines of a run's output, with their numbers and times."""
    run = await runs.get(call.services, call.actor, call.key)
    attempt = call.integer("attempt", run.attempt, 1, 1_000_000)
    before = call.integer("before", 0, 0, MAX_OFFSET) if call.typed("before") else None
    most = (call.integer("limit", 100, 1, MAX_LINES), LINES_BYTES)
    found = await output_lines.excerpt(call.services, run, attempt, before, most)
    lines = tuple(
        LineOut(
            number=number,
            offset=it.offset,
            stream=it.stream,
            at=iso(it.at_us),
            text=it.data.decode(errors="replace"),
            cut=it.cut,
        )
        for number, it in enumerate(found.lines, found.first)
    )[-most[0] :]
    return answer(LinesOut(attempt=attempt, total=found.total, size=found.size, lines=lines))


@Endpoint(
    "GET /runs/{id}/output",
    "runs_output",
    "read",
    query=_OUTPUT_QUERY,
    status=200,
    media="text/plain",
    headers=("last-event-id",),
)
async def get_output(call: Call) -> Response:
    """Show or follow the output of a run.

    With ``follow``, it is sent as server-sent events.
    """
    run = await runs.get(call.services, call.actor, call.key)
    attempt = call.integer("attempt", run.attempt, 1, 1_000_000)
    offset = call.integer("offset", 0, 0, MAX_OFFSET)
    events = "text/event-stream" in call.request.headers.get("accept", "")
    resumed = _last_event(call)
    if call.flag("follow") or (events and call.flag("follow") is not False):
        # Follow only the given attempt, or else all attempts from the current one on.
        only = attempt if call.query("attempt") else None
        if resumed is not None:
            attempt = resumed[0] or attempt
            offset = resumed[1]
        job = await _job(call, run)
        call.held.enter_context(call.share.following())
        return StreamingResponse(
            follow(call, run, job, start=(attempt, offset), only=only),
            media_type="text/event-stream",
            headers={"cache-control": "no-store", "x-accel-buffering": "no"},
        )
    return StreamingResponse(
        plain(call.services, run, attempt, offset),
        media_type="text/plain; charset=utf-8",
        headers={"cache-control": "no-store", "content-security-policy": "sandbox"},
    )


def _last_event(call: Call) -> tuple[int, int] | None:
    """Return attempt (0 = unknown) and offset of the last event received. Raises UserError."""
    text = call.request.headers.get("last-event-id")
    if not text:
        return None
    found = _EVENT_ID.match(text)
    if not found:
        raise UserError(
            "Last-Event-ID can't be read", hint="send the id of the last event, like 1-4096"
        )
    return int(found.group(1) or 0), int(found.group(2))


@Endpoint("POST /runs/{id}/cancel", "runs_cancel", "run", answer=RunOut, errors=(409,))
async def cancel_run(call: Call) -> Response:
    """Cancel a run. A queued run ends at once; others stay active until a node ends them."""
    run = await runs.cancel(call.services, call.actor, call.key)
    return answer(views.run(run, await _job(call, run)), **call.notes)


@Endpoint(
    "POST /runs/{id}/retry",
    "runs_retry",
    "run",
    body=RunRetryIn,
    body_optional=True,
    answer=RunOut,
    status=201,
    errors=(409,),
)
async def retry_run(call: Call) -> Response:
    """Start a new run with the slot and the parameters of one that has ended."""
    services = call.services
    behind = None
    if (await call.body(RunRetryIn, optional=True)).downstream:
        run, started, has_more = await runs.retry_downstream(services, call.actor, call.key)
        behind = await views.downstream(services, started, more=has_more)
    else:
        run = await runs.retry(services, call.actor, call.key)
    shown = replace(views.run(run, await _job(call, run)), downstream=behind or UNSET)
    return answer(shown, 201, {"location": f"/api/v1/runs/{run.id}"}, **call.notes)


async def _job(call: Call, run: Run) -> Job | None:
    found = await jobs.by_ids(call.services, call.actor, [run.key.job_id])
    return found[0] if found else None


def _future(call: Call) -> bool | None:
    """Return the parameter. An older command line would take a future run as the latest one."""
    wanted = call.flag("future")
    return False if wanted is None and call.format < Since.FUTURE_RUNS else wanted


async def _filter(call: Call) -> RunFilter | None:
    """Return the filter of the query; None if no run can match it."""
    owner = call.typed("project")
    ids = await project_ids(call)
    job_id = None
    wanted = call.typed("job")
    if wanted is not None:
        job_id = (await jobs.get(call.services, call.actor, wanted, owner)).id
    where = RunFilter(
        project_ids=ids,
        job_id=job_id,
        states=call.words("state", get_args(State)),
        triggers=call.words("trigger", get_args(Trigger)),
        from_us=call.instant("from"),
        to_us=call.instant("to"),
        running_at_us=call.instant("running_at", past=True),
        nodes=await _nodes(call),
        late=call.flag("late") or False,
        parent=call.typed("parent"),
        without_alerts=call.flag("without_alerts") or False,
        future=_future(call),
        now_us=call.services.clock.now_us(),
    )
    if not call.flag("waiting"):
        return where
    # A future run doesn't count as waiting.
    return None if where.future else where.only_waiting(where.now_us)


async def _nodes(call: Call) -> tuple[str, ...]:
    """Return the ids of the nodes in the query. A name or host means all nodes that ever had it."""
    wanted = {word.strip() for word in (call.typed("node") or "").split(",")} - {""}
    if not wanted:
        return ()
    return tuple(sorted(wanted | await nodes.ids_of(call.services, call.actor, wanted)))


def _cursor(call: Call) -> RunKey | None:
    text = call.typed("cursor")
    if text is None:
        return None
    try:
        return RunKey.parse(text)
    except NotFoundError:
        raise ParameterError(
            "cursor can't be read", hint="send page.next from the last response"
        ) from None
