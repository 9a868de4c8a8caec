"""The route that creates jobs.

It accepts an ``Idempotency-Key``, so that a client can safely repeat a request whose response was
lost. The jobs are stored together with the key and the response, which a repetition gets again.

It also serves the Distributed Scheduler's ``/scheduler/jobs``, in the form that its clients expect.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any, NamedTuple

from starlette.responses import Response

from everbell.api.call import REPLAYED, Call, Endpoint, created_in, encode, etag, raw_answer
from everbell.api.routes_jobs import readable
from everbell.compat import distributed_scheduler
from everbell.domain.errors import ConflictError, NotFoundError
from everbell.domain.job import Job
from everbell.domain.messages import Text
from everbell.serving.bodies import decode, read_jobs
from everbell.shapes.job import to_draft
from everbell.shapes.job_draft import Draft
from everbell.shapes.job_forms import JobIn, JobOut
from everbell.usecases import idempotency
from everbell.usecases.jobs import job_views, job_warnings, jobs


class _Body(NamedTuple):
    """The jobs of a request, and the notes from reading them."""

    drafts: list[Draft]
    notes: list[str]
    is_array: bool


@Endpoint(
    "POST /jobs",
    "jobs_create",
    "write",
    body=JobIn | list[JobIn],
    answer=JobOut | list[JobOut],
    status=201,
    errors=(404, 409, 413, 415),
    headers=("idempotency-key",),
)
async def create_jobs(call: Call) -> Response:
    """Create one job, or several.

    With an array, all jobs are stored or none.
    """
    raw = await call.raw()
    body = await call.services.offload.run(_read_body, call, raw)
    keyed = call.keyed_request("POST /jobs")
    fresh = await idempotency.new_plan(call.services, call.actor, keyed, raw, len(body.drafts))
    try:
        return await idempotency.once(call.services, keyed, fresh, partial(_respond, call, body))
    except ConflictError as error:
        if _is_foreign(call):
            raise distributed_scheduler.name_taken(error) from None
        raise


def _read_body(call: Call, raw: bytes) -> _Body:
    headers = call.request.headers
    form = distributed_scheduler.form_fields(raw, headers)
    body: Any = form or decode(raw, headers.get("content-type"))
    is_array = isinstance(body, list)
    zone = call.services.settings.server.timezone
    drafts, notes = read_jobs(
        body if is_array else [body],
        call.services.settings.api.max_batch,
        lambda job, index: to_draft(job, f"/{index}" if is_array else "", zone),
    )
    return _Body(drafts, notes, is_array)


async def _respond(call: Call, body: _Body, plan: idempotency.Plan) -> Response:
    if earlier := await _earlier_response(call, body, plan):
        return _response(call, body, earlier, is_replay=True)
    try:
        return _response(call, body, await _create(call, body, plan), is_replay=False)
    except ConflictError:
        # Another request with the same plan may have created them a moment ago.
        if earlier := await _earlier_response(call, body, plan):
            return _response(call, body, earlier, is_replay=True)
        raise


async def _create(call: Call, body: _Body, plan: idempotency.Plan) -> bytes:
    """Store the jobs, and return the body of the response."""
    services = call.services
    accepted = await jobs.accept(services, call.actor, body.drafts, plan.uuids)
    unstored = [job.stored(0, accepted.now_us) for job in accepted.jobs]
    notes: list[Text] = [
        *body.notes,
        *await job_warnings.of_jobs(services, call.actor, unstored),
        *await job_warnings.of_new(services, [job.definition for job in unstored]),
    ]

    # Build most of the response now, so that little is left to do while the transaction is open.
    views = [job_views.unstored_job(job, accepted.projects[job.project_id]) for job in unstored]
    sent = readable(call, views, unstored)
    kept = sent
    # The stored response may outlive a password in the job.
    if plan.key and (masked_views := [job_views.masked_job(view) for view in views]) != views:
        kept = readable(call, masked_views, unstored)

    def completed(shown: Sequence[dict[str, Any]], created: Sequence[Job]) -> bytes:
        pairs = zip(shown, created, strict=True)
        whole = [fields | job_views.fields_with_id(services, job) for fields, job in pairs]
        return _encoded(call, body, whole, notes)

    receipt = idempotency.receipt(services, plan, partial(completed, kept))
    return completed(sent, await jobs.store_new(services, call.actor, accepted, receipt))


async def _earlier_response(call: Call, body: _Body, plan: idempotency.Plan) -> bytes | None:
    """Return the body of the response if a request with this plan has created the jobs."""
    if not plan.replayed:
        return None
    if stored := await idempotency.answered(call.services, plan):
        return stored

    # A node of 2.0 stores the response after the jobs, so it may not have got that far.
    try:
        created = [await jobs.find(call.services, call.actor, uuid) for uuid in plan.uuids]
    except NotFoundError:
        return None
    shown = await job_views.jobs(call.services, call.actor, created)
    return _encoded(call, body, readable(call, shown, created), body.notes)


def _encoded(
    call: Call, body: _Body, sent: Sequence[dict[str, Any]], notes: Sequence[Text]
) -> bytes:
    if body.is_array:
        return encode(sent, notes=notes)
    extra = distributed_scheduler.created_fields(sent[0]["id"]) if _is_foreign(call) else {}
    return encode(sent[0], notes=notes, **extra)


def _response(call: Call, body: _Body, encoded: bytes, *, is_replay: bool) -> Response:
    """Return the response with the new jobs. Only a single job has headers."""
    headers = dict(REPLAYED) if is_replay else {}
    if not body.is_array:
        job = created_in(encoded)
        if _is_foreign(call):
            headers["location"] = distributed_scheduler.location(job.id)
        else:
            headers["location"] = f"/api/v1/jobs/{job.id}"
        headers |= etag(job.version)
    return raw_answer(encoded, 201, headers)


def _is_foreign(call: Call) -> bool:
    return distributed_scheduler.is_own_path(call.request.url.path)
