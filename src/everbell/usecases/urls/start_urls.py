"""Starts a job for a request to its start URL."""

from typing import Any, NamedTuple

from msgspec.structs import replace

from everbell.domain.errors import ConflictError
from everbell.domain.job import Job
from everbell.domain.messages import Do, Message
from everbell.domain.reasons import ReasonCode
from everbell.domain.run import Run, RunKey
from everbell.domain.run_input import RunInput
from everbell.ports.store import RunFilter
from everbell.usecases import idempotency
from everbell.usecases.context import Actor, Services
from everbell.usecases.runs import runs

MAX_WAITING = 100
"""A start URL adds no run to a job that has so many queued runs."""


class Delivery(NamedTuple):
    """A request. ``data`` is its decoded ``body``; ``id`` is the same if it is sent again.

    ``event`` is the sender's name for what happened, such as ``push``.
    """

    body: bytes
    data: Any
    id: str | None
    event: str


async def start(services: Services, actor: Actor, job: Job, delivery: Delivery) -> tuple[Run, bool]:
    """Queue a run with the delivery's data; return it, and whether the delivery is a repetition.

    ``actor`` needs no rights, and only supplies the sender's IP address for the audit log.
    Raises ConflictError if the job is stopped or has too many queued runs, LimitError for too much
    data, and the errors of ``idempotency.once``.
    """
    await _refuse_stopped(services, job)
    # The token stands for the rights of the user who gave the job its URL.
    sender = replace(actor, name=ReasonCode.START_URL.value, scopes=("run", "exec"))

    async def queue(plan: idempotency.Plan) -> tuple[Run, bool]:
        run = await runs.trigger(
            services,
            job,
            RunKey(plan.slot_us, job.id, plan.trigger_id),
            code=ReasonCode.START_URL,
            reason=delivery.event,
            given=RunInput(data=delivery.data),
            actor=sender,
            receipt=idempotency.receipt(services, plan),
        )
        return run, plan.replayed

    request = idempotency.KeyedRequest(f"POST /start/{job.uuid}", delivery.id)
    fresh = await idempotency.new_plan(services, sender, request, delivery.body, count=0)
    return await idempotency.once(services, request, fresh, queue)


async def _refuse_stopped(services: Services, job: Job) -> None:
    """Raise ConflictError. Unlike a person, a sender can't know that the job was stopped."""
    if not job.enabled:
        raise ConflictError("the job is disabled", hint=t"`{Do('job enable NAME')}` enables it")
    if job.parked or job.quarantined:
        state = "parked" if job.parked else "quarantined"
        raise ConflictError(f"the job is {state}", hint=t"`{Do('job get NAME')}` shows why")
    now_us = services.clock.now_us()
    queued = RunFilter(job_id=job.id, states=("queued",), future=False, now_us=now_us)
    if len(await services.store.list_runs(queued, MAX_WAITING)) >= MAX_WAITING:
        hint = Message(t"send it again later; `{Do('why NAME')}` shows what the runs wait for")
        raise ConflictError(f"{MAX_WAITING} runs of the job are already waiting", hint=hint)
