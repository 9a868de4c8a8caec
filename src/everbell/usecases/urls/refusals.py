"""The last request that a job's start URL has refused. Senders rarely repeat one, or show it."""

import logging

import msgspec

from everbell.domain import meta_keys
from everbell.domain.errors import StoreError
from everbell.domain.job import Job
from everbell.domain.messages import At, Message, Text
from everbell.usecases.context import Services

log = logging.getLogger(__name__)

REASON_MAX = 200


async def note_refusal(services: Services, job: Job, reason: str) -> None:
    """Log a refusal, and store it in place of the job's previous one."""
    reason = "".join(char if char.isprintable() else " " for char in reason[:REASON_MAX])
    log.warning("the start URL of job %s refused a request: %s", job.name, reason)
    stored = msgspec.json.encode((services.clock.now_us(), reason)).decode()
    try:
        await services.store.overwrite_meta(meta_keys.refused_delivery(job.uuid), stored)
    except StoreError as error:
        log.warning("could not store the refusal: %s", error)


async def last_refusal(services: Services, job: Job) -> Text:
    """Return a sentence about the last refusal; "" if there is none as recent as the history."""
    if not job.definition.start_by_url:
        return ""
    stored = await services.store.read_meta(meta_keys.refused_delivery(job.uuid))
    if not stored:
        return ""
    at_us, reason = msgspec.json.decode(stored, type=tuple[int, str])
    if services.clock.now_us() - at_us > services.history_us:
        return ""
    return Message(t"its start URL refused a request at {At(at_us)}: {reason}")
