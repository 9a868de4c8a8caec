"""The routes that list, count, retry and dismiss failed work, as ``everbell failed`` does.

They cover two kinds of work:

- *Failed work* is a stored list, with entries such as a requested run that failed.
- With ``include=scheduled``, the *undone slots* follow: scheduled times of recurring jobs that
  failed or were missed, and still need a run. These are worked out from the history for each
  request.

Each request handles one page, and the caller repeats it with the returned cursor.
"""

from msgspec import UNSET
from starlette.responses import Response

from everbell.api.call import (
    JOB,
    LIMIT,
    PROJECT,
    TIME,
    Call,
    Endpoint,
    Param,
    answer,
    reading_time,
)
from everbell.domain.work.slots import SCHEDULED, UndoneSlot, includes_slots
from everbell.shapes.records import PageOut
from everbell.shapes.times import iso
from everbell.shapes.work import (
    EarlierSlotsOut,
    FailedChangeOut,
    FailedCountOut,
    FailedDismissIn,
    FailedRetryIn,
    FailedScanIn,
    FailedWorkOut,
    OwedSlotsOut,
)
from everbell.usecases.context import Services
from everbell.usecases.runs import input_previews, run_views
from everbell.usecases.work import undone_work
from everbell.usecases.work.selection import CURSOR, Cursor, Handled, WorkSelection

_QUERY = (
    JOB,
    PROJECT,
    Param("from", "Earliest time of the first failure, ISO 8601.", TIME),
    Param("to", "Latest time of the first failure, ISO 8601.", TIME),
)
_INCLUDE = Param(
    "include",
    "scheduled: also the undone slots, after the other work. For them, from and to limit the"
    " slot, and a page can be empty or longer than limit.",
    {"type": "string", "enum": [SCHEDULED]},
)
_CURSOR = Param(
    "cursor", "page.next from the previous response.", {"type": "string", "pattern": CURSOR.pattern}
)


@Endpoint(
    "GET /failed-work",
    "failed_list",
    "read",
    query=(*_QUERY, _INCLUDE, LIMIT, _CURSOR),
    answer=FailedWorkOut,
    many=True,
    errors=(409, 422),
)
async def list_failed(call: Call) -> Response:
    """List the work that has failed and isn't done, oldest first."""
    services = call.services
    limit = call.limit()
    cursor = Cursor.parse(call.typed("cursor"), services.clock.now_us())
    selection = _query_selection(call)
    page, next_cursor = await undone_work.list_all(services, call.actor, selection, cursor, limit)
    runs = await run_views.runs(services, [work.run for work in page])
    expiry_times = await undone_work.expiry_times(services, call.actor, page)
    previews = await input_previews.of_works(services, call.actor, page)
    shown = [
        FailedWorkOut(
            input_preview=previews.get(work.run.id, UNSET),
            id=work.key.id,
            state="retrying" if work.is_retrying else "failed",
            failed_at=iso(work.failed_us),
            expires_at=iso(expiry_times[work.key]),
            run=run,
        )
        for work, run in zip(page, runs, strict=True)
    ]

    # The stored list has ended, so fill the page with undone slots. The request's cursor has a
    # separate position for them, which is unset until a page has reached them. Ask for at least one
    # even if the page is full: without a cursor from `list_slots`, the caller would stop here.
    if call.typed("include") and next_cursor is None:
        room = max(limit - len(shown), 1)
        slots, next_cursor = await undone_work.list_slots(
            services, call.actor, selection, cursor, room
        )
        shown += await _shown_slots(services, slots)
    return answer(shown, page=PageOut(limit=limit, next=next_cursor.text if next_cursor else None))


async def _shown_slots(services: Services, slots: list[UndoneSlot]) -> list[FailedWorkOut]:
    """Return undone slots in the form of failed work."""
    runs = await run_views.runs(services, [slot.run for slot in slots])
    return [
        FailedWorkOut(
            id=slot.key.id,
            state="retrying" if slot.is_under_way else "failed",
            failed_at=iso(slot.run.finished_us or slot.key.slot_us),
            expires_at=iso(undone_work.slot_expiry_us(services, slot)),
            run=run,
            slot=iso(slot.key.slot_us),
            is_replaceable=slot.is_replaceable,
        )
        for slot, run in zip(slots, runs, strict=True)
    ]


@Endpoint(
    "GET /failed-work/count",
    "failed_count",
    "read",
    query=_QUERY,
    answer=FailedCountOut,
    errors=(409, 422),
)
async def count_failed(call: Call) -> Response:
    """Count the work that has failed and isn't done."""
    return answer(await undone_work.summary(call.services, call.actor, _query_selection(call)))


@Endpoint(
    "POST /failed-work/retry",
    "failed_retry",
    "run",
    body=FailedRetryIn,
    answer=FailedChangeOut,
    errors=(404, 409),
)
async def retry_failed(call: Call) -> Response:
    """Retry a page of failed work, except what is done or under way."""
    body = await call.body(FailedRetryIn)
    selection, cursor = _body_selection(call, body, body.ids)
    handled = await undone_work.retry(
        call.services, call.actor, selection, cursor, include=body.include, dry_run=body.dry_run
    )
    return _answer(call, handled, cursor, body.include)


@Endpoint(
    "POST /failed-work/dismiss",
    "failed_dismiss",
    "write",
    body=FailedDismissIn,
    answer=FailedChangeOut,
    errors=(404, 409),
)
async def dismiss_failed(call: Call) -> Response:
    """Take a page of failed work off the list, and cancel its waiting retries. Its runs stay."""
    body = await call.body(FailedDismissIn)
    selection, cursor = _body_selection(call, body, body.ids)
    handled = await undone_work.dismiss(
        call.services, call.actor, selection, cursor, include=body.include, dry_run=body.dry_run
    )
    return _answer(call, handled, cursor, body.include)


@Endpoint(
    "POST /failed-work/scan",
    "failed_scan",
    "write",
    body=FailedScanIn,
    answer=FailedChangeOut,
    errors=(404, 409),
)
async def scan_failed(call: Call) -> Response:
    """Search a page of the history for work that an earlier version didn't list, and list it."""
    selection, cursor = _body_selection(call, await call.body(FailedScanIn), None)
    handled = await undone_work.scan(call.services, call.actor, selection, cursor)
    return _answer(call, handled, cursor)


def _query_selection(call: Call) -> WorkSelection:
    """Return the work that the query selects. With ``past``, a time like ``2h`` means ago."""
    from_us = call.instant("from", past=True)
    to_us = call.instant("to", past=True)
    return WorkSelection(call.typed("project"), call.typed("job"), from_us, to_us)


def _body_selection(
    call: Call, body: FailedScanIn, ids: tuple[str, ...] | None
) -> tuple[WorkSelection, Cursor]:
    """Return the work that a body selects, and its cursor. Raises ValidationError."""
    with reading_time("/from"):
        from_us = None if body.from_ is None else call.time(body.from_, past=True)
    with reading_time("/to"):
        to_us = None if body.to is None else call.time(body.to, past=True)
    cursor = Cursor.parse(body.cursor, call.services.clock.now_us())
    return WorkSelection(body.project, body.job, from_us, to_us, ids), cursor


def _answer(
    call: Call, handled: Handled, cursor: Cursor, include: tuple[str, ...] = ()
) -> Response:
    """Return the response for one page of a retry, a dismissal or a scan."""
    # The undone slots on this page, by job. `obstacle` is why a group wasn't retried, such as its
    # job being disabled; None = it was handled.
    slots = tuple(
        OwedSlotsOut(
            job_id=group.job.id,
            job=group.job.name,
            project_id=group.job.project_id,
            count=group.count,
            first_slot=iso(group.first_us),
            last_slot=iso(group.last_us),
            left_out=group.obstacle,
        )
        for group in handled.slots
    )

    # For most jobs, only the latest slot counts. Report the undone slots before it, so that the
    # user can ask for them too. `is_whole` is False if the count stopped early.
    earlier = tuple(
        EarlierSlotsOut(
            job_id=group.job.id,
            job=group.job.name,
            project_id=group.job.project_id,
            count=group.count,
            is_whole=group.is_whole,
            first_slot=iso(group.first_us),
            never_ran=group.never_ran,
        )
        for group in handled.earlier
    )

    return answer(
        FailedChangeOut(
            count=handled.amount,
            retrying=handled.retrying,
            left_out=dict(handled.left_out.items()),
            # A cursor without a position: it starts again at the first page, but keeps the time at
            # which this pass began. After a dry run, it excludes what has failed since.
            first_cursor=Cursor(cursor.until_us).text,
            next=handled.next.text if handled.next else None,
            scheduled=slots if includes_slots(include) else UNSET,
            earlier=earlier or UNSET,
        ),
        notes=call.warnings,
    )
