"""Holds, nodes, schedule previews and health."""

from __future__ import annotations

import asyncio
from typing import Any

from msgspec.structs import replace
from starlette.responses import Response

from everbell.api.call import LIMIT, NAMED, PROJECT, Call, Endpoint, Param, answer, no_content
from everbell.domain.audit import AuditFilter
from everbell.domain.errors import FieldProblem, ValidationError
from everbell.serving.problems import NotReady
from everbell.shapes.overview import HeldBackOut, HoldEffectOut
from everbell.shapes.records import (
    AuditOut,
    ClusterOut,
    DrainIn,
    Health,
    HoldIn,
    HoldOut,
    NearbyOut,
    NodeOut,
    PageOut,
    PreviewIn,
    PreviewOut,
    ReleaseIn,
)
from everbell.shapes.times import TIME_HINT, iso
from everbell.usecases import audit, holds, views
from everbell.usecases.cluster import nodes
from everbell.usecases.context import as_key, missing
from everbell.usecases.health import long_runs, overview, stalls
from everbell.usecases.schedule import outlook
from everbell.usecases.schedule.preview import PreviewRequest, preview

READY_S = 0.8
"""How long the database may take to answer, because probes often only wait for one second."""
_NODE = Param("id", "Id or name of the node.")


@Endpoint(
    "POST /holds",
    "holds_create",
    "write",
    body=HoldIn,
    answer=HoldOut,
    status=201,
    errors=(404, 409),
)
async def create_hold(call: Call) -> Response:
    """Hold all jobs, a project or a job.

    No new runs start until the hold is released or ends.
    """
    given = await call.body(HoldIn)
    hold = await holds.add(
        call.services,
        call.actor,
        given.scope,
        given.target,
        project=given.project,
        reason=given.reason,
        end=call.hold_end(given.until, given.then),
        pause_retries=given.pause_retries,
    )
    notes = await holds.warnings_of(call.services, call.actor, hold)
    extra: dict[str, Any] = {"notes": notes} if notes else {}
    return answer((await views.holds(call.services, [hold]))[0], 201, **extra)


@Endpoint(
    "GET /holds",
    "holds_list",
    "read",
    query=(
        Param("job", "Only the holds that pause this job.", NAMED),
        PROJECT,
    ),
    answer=HoldOut,
    many=True,
)
async def list_holds(call: Call) -> Response:
    """List holds.

    With ``project`` alone: those that pause all jobs of that project.
    """
    found = await holds.pausing(call.services, call.actor, call.typed("job"), call.typed("project"))
    shown = await views.holds(call.services, found)
    return answer(shown, page=PageOut(limit=len(shown), offset=0, total=len(shown)))


@Endpoint("GET /holds/{id}", "holds_get", "read", answer=HoldEffectOut, errors=(413,))
async def get_hold(call: Call) -> Response:
    """Show a hold, and the slots that have passed under it."""
    services = call.services
    key = as_key(call.key)
    found = [one for one in await holds.list_all(services, call.actor) if one.id == key]
    if not found:
        raise missing("hold", call.key)
    passed = await overview.passed(services, call.actor, found[0])
    jobs = tuple(HeldBackOut(job_id=it.id, job=it.name, slots=slots) for it, slots in passed.jobs)
    hold = (await views.holds(services, found))[0]
    return answer(HoldEffectOut(hold=hold, slots=passed.slots, jobs=jobs, is_whole=passed.is_whole))


@Endpoint("POST /holds/{id}/release", "holds_release", "write", body=ReleaseIn, answer=HoldOut)
async def release_hold(call: Call) -> Response:
    """Release a hold, and choose what happens to the runs it held back."""
    given = await call.body(ReleaseIn)
    key = as_key(call.key)
    if not isinstance(key, int):
        raise missing("hold", call.key)
    released = await holds.release(call.services, call.actor, key, given.missed)
    return answer((await views.holds(call.services, [released]))[0])


@Endpoint("GET /nodes", "nodes_list", "read", answer=NodeOut, many=True)
async def list_nodes(call: Call) -> Response:
    """List nodes."""
    shown = [views.node(one) for one in (await nodes.survey(call.services, call.actor)).members]
    return answer(shown, page=PageOut(limit=len(shown), offset=0, total=len(shown)))


@Endpoint(
    "POST /nodes/{id}/drain",
    "nodes_drain",
    "admin",
    body=DrainIn,
    body_optional=True,
    answer=NodeOut,
    key=_NODE,
)
async def drain_node(call: Call) -> Response:
    """Stop a node from taking new runs.

    Running jobs finish, waiting ones go to other nodes.
    """
    given = await call.body(DrainIn, optional=True)
    drained = await nodes.drain(call.services, call.actor, call.key, given.reason)
    return answer(views.node(drained))


@Endpoint("POST /nodes/{id}/resume", "nodes_resume", "admin", answer=NodeOut, key=_NODE)
async def resume_node(call: Call) -> Response:
    """Let a drained node take new runs again."""
    return answer(views.node(await nodes.resume(call.services, call.actor, call.key)))


@Endpoint("DELETE /nodes/{id}", "nodes_remove", "admin", key=_NODE, errors=(409,))
async def remove_node(call: Call) -> Response:
    """Remove a dead node."""
    await nodes.remove(call.services, call.actor, call.key)
    return no_content()


@Endpoint("GET /cluster", "cluster_get", "read", answer=ClusterOut)
async def show_cluster(call: Call) -> Response:
    """Show how the work is distributed, unusually long runs, and stalled jobs."""
    services = call.services
    survey = await nodes.survey(services, call.actor)
    long = await views.long_runs(services, await long_runs.visible(services, call.actor))
    stalled = await views.stalls(services, await stalls.visible(services, call.actor))
    copies = await nodes.replication(services, call.actor)
    return answer(views.cluster(survey, long, stalled, copies))


@Endpoint("POST /schedules/preview", "schedules_preview", "read", body=PreviewIn, answer=PreviewOut)
async def preview_schedule(call: Call) -> Response:
    """Explain a schedule and list its next times."""
    given = await call.body(PreviewIn)
    problems: list[FieldProblem] = []

    def instant(name: str, text: str | None) -> int | None:
        try:
            return None if text is None else call.time(text, given.timezone)
        except ValueError as error:
            problems.append(FieldProblem(f"/{name}", str(error), hint=TIME_HINT))
            return None

    request = PreviewRequest(
        schedule=given.schedule,
        timezone=given.timezone,
        count=given.n,
        after_us=instant("after", given.after),
        start_us=instant("start_at", given.start_at),
        end_us=instant("end_at", given.end_at),
        exclude=given.exclude,
        dst=given.dst,
        week_start=given.week_start,
        on_day_off=given.on_day_off,
    )
    if problems:
        raise ValidationError("a time can't be read", problems=tuple(problems))
    seen = await call.services.offload.run(preview, call.services, request)
    shown = views.explained(given.schedule, seen)
    if given.nearby:
        slots = seen.explained.slots
        shown = replace(shown, nearby=await _nearby(call, slots[0].at_us) if slots else None)
    return answer(shown)


async def _nearby(call: Call, at_us: int) -> NearbyOut | None:
    it = await outlook.herd(call.services, call.actor, at_us)
    if it is None:
        return None
    first = iso(it.first_us)
    quietest = iso(it.quietest_us)
    return NearbyOut(others=it.others, first=first, starts=it.starts, quietest=quietest)


@Endpoint(
    "GET /audit",
    "audit_list",
    "admin",
    query=(
        Param("who", "Only changes by the credential or user with this name.", NAMED),
        Param("kind", "Only changes of this kind of thing, such as `job`.", NAMED),
        Param("target", "Only changes of the thing with this id.", NAMED),
        LIMIT,
        Param(
            "cursor",
            "page.next from the previous response.",
            {"type": "integer", "minimum": 1, "maximum": 1 << 53},
        ),
    ),
    answer=AuditOut,
    many=True,
)
async def list_audit(call: Call) -> Response:
    """List changes, latest first, and who made them."""
    limit = call.limit()
    before = call.integer("cursor", 0, 1, 1 << 53) or None
    where = AuditFilter(who=call.typed("who"), kind=call.typed("kind"), target=call.typed("target"))
    found = await audit.list_all(call.services, call.actor, limit + 1, before, where)
    more = str(found[limit - 1].id) if len(found) > limit else None
    shown = [views.audit(one) for one in found[:limit]]
    return answer(shown, page=PageOut(limit=limit, next=more))


@Endpoint("GET /healthz", "health_live", None, answer=Health)
async def health(_: Call) -> Response:
    """Check that the process is running."""
    return answer(Health(status="ok"))


@Endpoint("GET /readyz", "health_ready", None, answer=Health, errors=(503,))
async def readiness(call: Call) -> Response:
    """Check that the node works and its database responds."""
    try:
        async with asyncio.timeout(READY_S):
            await nodes.check_store(call.services)
    except TimeoutError as error:
        message = f"the database has not answered for {READY_S:g} s"
        raise NotReady(message, hint="see the node's log") from error
    problem = call.ready()
    if problem:
        raise NotReady(problem, hint="see the node's log")
    notes = tuple(f"{subject}: {text}" for subject, text in call.notices().items())
    return answer(Health(status="degraded" if notes else "ready", notes=notes))
