"""The URLs of single jobs, for pings and for starts: their tokens, and how they are revoked. Pure.

A job that runs elsewhere reports to its *ping URL*, and a webhook starts a job at its *start URL*.
The token in such a URL is the job's id and a secret part. That part is derived from the server's
key, so neither the database nor a backup contains it.

The secret part also depends on a number in the definition: the action's ``url_number`` for a ping
URL, and ``start_url_number`` for a start URL. Raising the number, as
``everbell job edit NAME --new-ping-url`` does, gives a new URL and revokes the old one. So a job
must never get an earlier number back, not even if a user applies an old file.
"""

import hashlib
import hmac
from collections.abc import Iterable

from msgspec.structs import replace

from everbell.domain.job import Job
from everbell.domain.jobs.actions import ExternalAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.record import Record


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


def kind_of_url(definition: Definition) -> str:
    """Return ``ping`` or ``start``; "" if the job has no URL. No job has both."""
    if kind_of(definition.action).runs_elsewhere:
        return "ping"
    return "start" if definition.start_by_url else ""


def _number(definition: Definition) -> int:
    """Return the number of the job's ping URL if it is external, or else ``start_url_number``."""
    action = definition.action
    return action.url_number if isinstance(action, ExternalAction) else definition.start_url_number


def _at_least(definition: Definition, number: int) -> Definition:
    """Return the definition with the number of its URL raised to ``number``, if it is lower."""
    number = max(number, _number(definition))
    if kind_of(definition.action).runs_elsewhere:
        return replace(definition, action=replace(definition.action, url_number=number))
    return replace(definition, start_url_number=number)


def without_revoked_url(new: Definition, stored: Job) -> Definition:
    """Return a job's new definition with a URL that it has now, or has never had.

    While the job keeps its kind of URL, it is enough that the number never goes down. But a user
    can remove the URL and add it again later, and then we need a number above all earlier ones.

    The job's ``version``, which counts its edits, is usually such a bound. If a number was higher,
    say 50 in version 3, we store it in ``start_url_number``, which is free while the job has no
    start URL.
    """
    old = stored.definition
    kind = kind_of_url(new)
    highest = max(_number(old), old.start_url_number)
    is_same_kind = kind == kind_of_url(old)

    # Without a start URL, `start_url_number` only holds that bound. Ignore the user's value.
    if kind != "start":
        if is_same_kind:
            start_url_number = old.start_url_number
        elif highest > stored.version:
            start_url_number = highest
        else:
            start_url_number = 1  # the default, which earlier releases can read
        new = replace(new, start_url_number=start_url_number)

    if not kind:
        return new
    if is_same_kind:
        return _at_least(new, _number(old))
    # The job gets a kind of URL that it doesn't have now, but may have had before.
    return _at_least(new, max(highest, stored.version) + 1)


def after_versions(new: Definition, earlier: Iterable[Definition]) -> Definition:
    """Return a definition whose added start URL differs from those of its ``earlier`` definitions.

    Everbell 1.0 didn't keep the number of a removed URL with the job, so only the job's history
    may still have it.
    """
    highest = max((version.start_url_number for version in earlier), default=0)
    return _at_least(new, highest + 1)


class UrlState(Record, frozen=True, kw_only=True):
    """What a restore must know about the URLs of a job in the database that it replaces."""

    kind: str
    """As from ``kind_of_url``."""
    number: int
    highest: int
    """The highest number in the definition, which may be that of a removed URL."""
    version: int
    updated_us: int


def url_state(job: Job) -> UrlState:
    """Return the state of a job's URLs."""
    number = _number(job.definition)
    return UrlState(
        kind=kind_of_url(job.definition),
        number=number,
        highest=max(number, job.definition.start_url_number),
        version=job.version,
        updated_us=job.updated_us,
    )


def without_lost_url(restored: Job, latest: UrlState) -> Definition:
    """Return a restored job's definition without a URL that was replaced or removed since.

    A restore also lowers the job's version, on which ``without_revoked_url`` relies as a bound. So
    the definition gets the bound instead, and no later URL is one that the job has had before.
    """
    definition = restored.definition
    own = url_state(restored)
    if own.kind and own.kind == latest.kind:
        return _at_least(definition, latest.number)

    # It takes two edits to add a URL and to remove it again, which leaves no other trace.
    may_have_had_url = latest.version >= own.version + 2 or latest.highest > own.highest
    if not (own.kind or latest.kind or may_have_had_url):
        return definition
    bound = max(own.highest, latest.highest, latest.version)
    if own.kind == "ping":
        return _at_least(definition, bound + 1)  # an external job can't be without a URL
    return replace(definition, start_by_url=False, start_url_number=bound)


def with_new_url(new: Definition, old: Definition) -> Definition:
    """Return a job's new definition, with a higher number if it would keep the URL of ``old``."""
    kind = kind_of_url(new)
    if kind and kind == kind_of_url(old):
        return _at_least(new, _number(old) + 1)
    return new


def replaced_url_notes(old: Definition, new: Definition) -> list[str]:
    """Return a sentence if a change has replaced the URL of a job."""
    kind = kind_of_url(new)
    if not kind or kind != kind_of_url(old) or _number(new) == _number(old):
        return []
    return [f"job `{new.name:.80}` gets a new {kind} URL, and the old one stops working"]
