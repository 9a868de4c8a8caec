"""Builds the body, headers and signature of callbacks."""

import base64
import hashlib
import hmac
from functools import lru_cache
from typing import Any

import msgspec

from everbell.compat.scheduler0 import webhook_item
from everbell.domain import times
from everbell.domain.errors import RefusedError
from everbell.domain.jobs.actions import HttpAction
from everbell.ports.executor import AttemptRequest

JSON = "application/json"
TEXT = "text/plain; charset=utf-8"

# Cached, because many runs have the same time.
iso = lru_cache(maxsize=256)(times.iso)


def body_of(work: AttemptRequest) -> bytes:
    """Return the JSON body, as documented in docs/how-to/callbacks.md."""
    run = work.run
    run_id = work.run.id
    if isinstance(work.action, HttpAction) and work.action.format == "scheduler0":
        return msgspec.json.encode(webhook_item(run, work.data))
    shape: dict[str, Any] = {
        "job": {
            "id": work.job_uuid,
            "name": work.job_name,
            "project": work.project_name,
            "data": work.data,
        },
        "run": {
            "id": run_id,
            "work_id": work.work_id or run_id,
            "slot": iso(work.slot_us),
            "attempt": run.attempt,
            "token": run.token,
            "trigger": run.trigger,
            "scheduled_at": iso(run.due_us or run.key.slot_us),
        },
    }
    if work.parent is not None:
        shape["parent"] = work.parent
    return msgspec.json.encode(shape)


def sign(secret: bytes, message_id: str, timestamp: int, body: bytes) -> str:
    """Return a Standard Webhooks signature (``v1``, HMAC-SHA256) over id, timestamp and body."""
    keyed = _keyed(secret).copy()
    keyed.update(f"{message_id}.{timestamp}.".encode() + body)
    return "v1," + base64.b64encode(keyed.digest()).decode()


def _signatures(secret: bytes, old: bytes, message_id: str, timestamp: int, body: bytes) -> str:
    current = sign(secret, message_id, timestamp, body)
    return f"{current} {sign(old, message_id, timestamp, body)}" if old else current


@lru_cache(maxsize=256)
def _keyed(secret: bytes) -> hmac.HMAC:
    # Cached, because setting up the key takes longer than signing a callback.
    return hmac.new(secret, digestmod=hashlib.sha256)


def headers_of(
    work: AttemptRequest, headers: dict[str, str], body: bytes | None, now_s: int
) -> dict[str, str]:
    """Return all headers of one attempt; ``now_s`` is the attempt's time, seconds since the epoch.

    ``webhook-id`` and ``idempotency-key`` are the same as long as the work may be done.
    """
    run = work.run
    name = work.call_id or run.id
    if work.traceparent:
        job_headers = {key: value for key, value in headers.items() if key.lower() != "traceparent"}
        headers = job_headers | {"traceparent": work.traceparent}
    if body is not None:  # some servers refuse a content type without a body
        has_custom_body = isinstance(work.action, HttpAction) and work.action.body is not None
        is_text = has_custom_body and not body.lstrip().startswith((b"{", b"["))
        headers = _typed(headers, TEXT if is_text else JSON)
    return headers | {
        "webhook-id": name,
        "webhook-timestamp": str(now_s),
        "webhook-signature": _signatures(
            work.webhook_secret, work.old_webhook_secret, name, now_s, body or b""
        ),
        "idempotency-key": name,
        "everbell-work-id": work.work_id or run.id,
        "everbell-slot": iso(work.slot_us),
        "everbell-attempt": str(run.attempt),
        "everbell-token": str(run.token),
    }


def chunk_headers(
    name: str, headers: dict[str, str], secret: bytes, body: bytes, now_s: int, *, old: bytes = b""
) -> dict[str, str]:
    """Return all headers of one chunk of a batch; ``name`` is the chunk's ID.

    The slot, attempt and token of each run are in the body.
    """
    return _typed(headers, JSON) | {
        "webhook-id": name,
        "webhook-timestamp": str(now_s),
        "webhook-signature": _signatures(secret, old, name, now_s, body),
        "idempotency-key": name,
        "x-payload-chunk-id": name,
    }


def _typed(headers: dict[str, str], content_type: str) -> dict[str, str]:
    """Return the job's headers, with a content type unless they have one."""
    if headers and any(name.lower() == "content-type" for name in headers):
        return headers
    return headers | {"content-type": content_type}


def too_large(size: int, max_mb: float) -> RefusedError:
    """Return the error for a body of ``size`` bytes."""
    return RefusedError(
        f"the request body has {size} bytes, more than {max_mb:g} MiB",
        hint="shorten the job's data, or raise callbacks.payload_max_mb",
    )
