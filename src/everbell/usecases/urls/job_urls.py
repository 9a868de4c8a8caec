"""Finds the job of a ping URL or a start URL."""

import hmac
from typing import Literal

from everbell.domain.digits import whole_number
from everbell.domain.errors import NotFoundError
from everbell.domain.job import Job
from everbell.domain.messages import Do
from everbell.domain.urls.job_urls import ping_token, start_token
from everbell.usecases.context import Services

Purpose = Literal["ping", "start"]
_TOKENS = {"ping": ping_token, "start": start_token}


def url_of(services: Services, job: Job, purpose: Purpose) -> str | None:
    """Return a URL of the job; None if it has none, or without the key, as in a backup."""
    token = _TOKENS[purpose](services.secret_key, job) if services.secret_key else None
    if token is None:
        return None
    return f"{services.settings.server.url}/{purpose}/{token}"


async def find_job(services: Services, token: str, purpose: Purpose) -> Job:
    """Return the job whose URL has this token. Raises NotFoundError."""
    job_id = whole_number(token.partition("-")[0])
    job_ids = [] if job_id is None else [job_id]
    for job in await services.store.get_jobs(job_ids):
        expected = _TOKENS[purpose](services.secret_key, job)
        if expected and hmac.compare_digest(expected.encode(), token.encode()):
            return job
    raise NotFoundError(f"no job has this {purpose} URL", hint=t"`{Do('job get NAME')}` shows it")
