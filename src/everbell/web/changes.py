"""Entries of the audit log in words."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from everbell.domain.audit import AuditEntry
from everbell.usecases.jobs import jobs
from everbell.web.visit import Visit

_VERBS = {
    "create": "created",
    "change": "changed",
    "delete": "deleted",
    "enable": "enabled",
    "disable": "disabled",
    "resolve": "resumed",
    "release": "released",
    "start": "started",
    "retry": "retried",
    "cancel": "cancelled",
    "backfill": "backfilled",
    "rotate": "rotated",
    "revoke": "revoked",
    "drain": "drained",
    "resume": "resumed",
    "remove": "removed",
    "end": "ended",
    "erase_actions": "erased the earlier actions of",
    "skip": "skipped a run of",
}


class Described(NamedTuple):
    """A change: what was done to ``target``; ``link`` is empty if that has no page."""

    entry: AuditEntry
    what: str
    target: str
    link: str


async def described(visit: Visit, entries: Sequence[AuditEntry]) -> list[Described]:
    """Return entries that the reader may see, with the names of their jobs."""
    ids = {it: it.target.partition("-")[0] for it in entries if it.kind in {"job", "run"}}
    numbers = [int(it) for it in ids.values() if it.isdigit()]
    stored = await jobs.by_ids(visit.services, visit.actor, numbers)
    names = {str(job.id): job.name for job in stored}
    found = []
    for it in entries:
        verb = it.what.split(".")[1]
        verb = _VERBS.get(verb, verb.replace("_", " "))
        if ids.get(it) in names:
            link = visit.url(f"{it.kind}s", it.target)
            found.append(Described(it, verb, names[ids[it]], link))
        else:
            found.append(Described(it, verb, f"{it.kind} {it.target}", ""))
    return found
