"""Chooses the uuid of a new job when its form opens, so that the preview has its real times.

The uuid decides ``H``, ``~`` and the jitter. The form carries it with a signature, because a job's
URLs depend on it too, so a caller must not choose that of a deleted job.
"""

import hmac

from everbell.domain.errors import NotFoundError
from everbell.usecases.ids import uuid7
from everbell.usecases.jobs import jobs
from everbell.web.shared import cookies
from everbell.web.shared.visit import Visit

FIELD = "identity"


def _signed(visit: Visit, uuid: str) -> str:
    return f"{uuid} {cookies.csrf_token(visit.services.secret_key, f'new job {uuid}')}"


async def uuid_of_form(visit: Visit) -> str:
    """Return the form's uuid. If it has no valid one, or a job has that, the form gets another."""
    sent = visit.form.get(FIELD, "")
    uuid: str = sent.partition(" ")[0]
    is_signed = sent.isascii() and hmac.compare_digest(sent, _signed(visit, uuid))
    if is_signed and not await _is_taken(visit, uuid):
        return uuid
    uuid = uuid7(visit.services.clock, visit.services.entropy)
    visit.form[FIELD] = _signed(visit, uuid)
    return uuid


async def _is_taken(visit: Visit, uuid: str) -> bool:
    try:
        await jobs.by_uuid(visit.services, uuid)
    except NotFoundError:
        return False
    return True
