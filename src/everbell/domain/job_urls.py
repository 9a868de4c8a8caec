"""The URLs of single jobs, for pings and for starts: their tokens, and how they are revoked. Pure.

A token is the job's id and a secret part. It is derived from the server's key, so neither the
database nor a backup contains it.
"""

from __future__ import annotations

import hashlib
import hmac

from msgspec.structs import replace

from everbell.domain.job import Definition, ExternalAction, Job


def ping_token(secret_key: bytes, job: Job) -> str | None:
    """Return the token in the ping URL of a job; None if the job isn't external."""
    action = job.definition.action
    if not isinstance(action, ExternalAction):
        return None
    return _token(secret_key, "ping", job, action.url_number)


def start_token(secret_key: bytes, job: Job) -> str | None:
    """Return the token in the start URL of a job; None if it has none."""
    if not job.definition.start_by_url:
        return None
    return _token(secret_key, "start", job, job.definition.start_url_number)


def _token(secret_key: bytes, purpose: str, job: Job, number: int) -> str:
    text = f"everbell/{purpose}/v1/{job.uuid}/{number}".encode()
    return f"{job.id}-{hmac.new(secret_key, text, hashlib.sha256).hexdigest()[:32]}"


def without_revoked_url(new: Definition, stored: Job) -> Definition:
    """Return a job's new definition with numbers of URLs that never go back.

    A job that gets a URL may have had one before, with numbers up to its version.
    """
    old, unused = stored.definition, stored.version + 1
    if isinstance(new.action, ExternalAction):
        least = old.action.url_number if isinstance(old.action, ExternalAction) else unused
        number = max(new.action.url_number, least)
        new = replace(new, action=replace(new.action, url_number=number))
    if not new.start_by_url:
        return replace(new, start_url_number=1)  # the default, which earlier releases can read
    least = old.start_url_number if old.start_by_url else unused
    return replace(new, start_url_number=max(new.start_url_number, least))
