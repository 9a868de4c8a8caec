"""What the scopes of a credential allow, and the rights that it takes to control a job. Pure.

To control a job is to change it, to give it parameters, and to see its hidden values and its URLs.
A follower receives the output of the job before it, so control of a job reaches its followers.
``rights_for`` is the one rule; every use case asks it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from everbell.domain.job import INTERNAL, Definition, Rights
from everbell.domain.jobs.changes import changed_fields
from everbell.domain.jobs.kinds import kinds_in
from everbell.domain.records import Scope

Followers = Mapping[str, Definition | None]
"""The jobs that a chain reaches, by their names in ``then``; None = there is no such job."""


DECIDES_OUTPUT = frozenset({"action", "check", "data", "then", "owner"})
"""A change of one of these fields gives the links of a job the rights of its author."""

NOT_PASSED_ON = frozenset({
    "description", "tags", "schedule", "override", "exclude", "timezone", "start_us", "end_us",
    "anchor_us", "repeat", "jitter_s", "dst", "week_start", "on_day_off", "misfire", "overlap",
    "max_running", "retry", "timeout_s", "on_failure", "delivery", "limits", "run_on", "leftovers",
    "start_by_url", "start_url_number", *INTERNAL,
})  # fmt: skip
"""The fields whose text no follower receives. Any other can reach one, such as in an error."""


def has_scope(scopes: Collection[Scope], scope: Scope, *, bound: bool) -> bool:
    """Return whether a credential with ``scopes`` has the right ``scope``.

    ``admin`` includes all scopes, with one exception: a credential that is ``bound`` to one project
    needs ``exec`` explicitly, because commands run on machines that other projects use too.
    """
    return scope in scopes or ("admin" in scopes and not (bound and scope == "exec"))


def rights_of(scopes: Collection[Scope], *, bound: bool) -> Rights:
    """Return the rights of a credential over the jobs that it sees."""
    if not has_scope(scopes, "exec", bound=bound):
        return Rights.ORDINARY
    return Rights.EXEC if bound else Rights.ANY_USER


def own_rights(definition: Definition) -> Rights:
    """Return the rights that the action and the check of a job take, without its followers."""
    if any(getattr(action, "user", None) for action in (definition.action, definition.check)):
        return Rights.ANY_USER
    return max(kind.rights for kind in kinds_in(definition))


def rights_for(
    definition: Definition, followers: Followers, *, counts_missing: bool = True
) -> Rights:
    """Return the rights that it takes to control a job: the highest of all jobs that it feeds.

    ``counts_missing``: a missing follower counts as a command, if the author of the link could
    create one. A name that ``followers`` lacks counts as the most that its link allows.
    """
    needed = own_rights(definition)
    reached = dict[str, Rights]()
    waiting = [(definition, Rights.ANY_USER)]
    for job, allowed in waiting:  # the list grows during the loop
        for name in (then.job for then in job.then):
            ceiling = min(allowed, link_rights(job, name))
            if ceiling <= max(needed, reached.get(name, Rights.ORDINARY)):
                continue
            if name not in followers:
                needed = ceiling
            elif (follower := followers[name]) is not None:
                reached[name] = ceiling
                needed = max(needed, min(ceiling, own_rights(follower)))
                waiting.append((follower, ceiling))
            elif counts_missing and name in job.then_rights:
                needed = max(needed, min(ceiling, Rights.EXEC))
    return needed


def link_rights(definition: Definition, name: str) -> Rights:
    """Return the most rights that a follower may take; one that takes more doesn't start."""
    return definition.then_rights.get(name, Rights.ANY_USER)


def changes_output(old: Definition | None, new: Definition) -> bool:
    """Return whether a change decides what the followers of a job receive, or which there are."""
    return old is None or not DECIDES_OUTPUT.isdisjoint(changed_fields(old, new))


def reaches_followers(old: Definition, new: Definition) -> bool:
    """Return whether a change has text that the followers of a job can receive."""
    return not NOT_PASSED_ON.issuperset(changed_fields(old, new))


def recorded_rights(
    definition: Definition, author: Rights, followers: Followers
) -> dict[str, Rights]:
    """Return ``then_rights`` for a job whose output ``author`` decides.

    A link that ``definition`` has recorded already keeps its rights if they are fewer. An author
    with all rights is only recorded for followers that are missing or take more than the job
    itself. So most chains are stored as they were before rights were recorded.
    """

    def is_notable(follower: Definition | None) -> bool:
        taken = Rights.EXEC if follower is None else rights_for(follower, followers)
        return author < Rights.ANY_USER or taken > own_rights(definition)

    names = (
        link.job
        for link in definition.then
        if link.job in definition.then_rights or is_notable(followers.get(link.job))
    )
    return {name: min(author, link_rights(definition, name)) for name in names}


def stopped_link_text(job: str, follower: str) -> str:
    """Return why a follower doesn't start, and how to let it."""
    return (
        f"job `{follower:.80}` doesn't start after `{job:.80}`, whose author lacked the rights to"
        f" feed it; check `{job:.80}`, then remove that follower and add it again"
    )
