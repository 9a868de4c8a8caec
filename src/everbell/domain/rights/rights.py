"""What the scopes of a credential allow, and the rights that it takes to control a job. Pure.

To *control* a job is to change it, to give it parameters, and to see its URLs and the values of its
headers and variables. That takes one of three levels of ``Rights``, each including those before it:

1. ``ORDINARY``: the scope ``write`` (``run`` for parameters), as for an HTTP request.
2. ``EXEC``: also the scope ``exec``, as for a command.
3. ``ANY_USER``: ``exec`` for all projects, as for a command that chooses its own ``user``.

An entry of a job's ``then`` is a *link* to a *follower*, which receives the job's output. If the
request ``fetch`` is followed by the command ``load``, whoever changes ``fetch`` chooses the input
of a command. So controlling ``fetch`` takes ``EXEC`` too. ``rights_for`` is this rule, and every
use case asks it.

A follower can appear or change later. Suppose that Ann, who lacks ``exec``, links ``fetch`` to
``load`` before an administrator creates that command. Her text must not reach it. So a job's
``then_rights`` records, by follower name, the rights of the link's *author*: the user who decided
what the follower receives. A follower that takes more rights doesn't start.
"""

from collections.abc import Collection, Mapping

from everbell.domain.jobs.changes import changed_fields
from everbell.domain.jobs.definition import INTERNAL, Definition
from everbell.domain.jobs.kinds import kinds_in
from everbell.domain.rights.levels import Rights, Scope

Followers = Mapping[str, Definition | None]
"""The jobs that a chain reaches, by their names in ``then``; None = there is no such job."""


DECIDES_OUTPUT = frozenset({"action", "check", "data", "then", "owner"})
"""A user who changes one of these fields becomes the author of the job's links."""

NOT_PASSED_ON = frozenset({
    "description", "tags", "schedule", "override", "exclude", "timezone", "start_us", "end_us",
    "anchor_us", "repeat", "jitter_s", "dst", "week_start", "on_day_off", "misfire", "overlap",
    "max_running", "retry", "timeout_s", "on_failure", "delivery", "limits", "run_on", "leftovers",
    "start_by_url", "start_url_number", "max_memory", *INTERNAL,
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

    A link may name a job that doesn't exist yet. If its recorded author could create a command
    under that name, it counts as one already. Otherwise a user without ``exec`` could change the
    job in the meantime. Turn ``counts_missing`` off to ask what the job's output reaches today,
    such as to notice that the command is being created.
    """
    needed = own_rights(definition)  # the result so far, which only rises
    # For each follower that was visited, the highest `ceiling` with which we got there.
    reached = dict[str, Rights]()
    # The jobs to visit, each with the lowest limit of the links that led to it.
    waiting = [(definition, Rights.ANY_USER)]
    for job, allowed in waiting:  # the list grows during the loop
        for name in (then.job for then in job.then):
            # A follower only starts if it takes no more rights than each link on the way allows. So
            # this path can raise the result to `ceiling` at most. Skip it if that adds nothing,
            # which also ends cycles.
            ceiling = min(allowed, link_rights(job, name))
            if ceiling <= max(needed, reached.get(name, Rights.ORDINARY)):
                continue

            if name not in followers:
                # The caller hasn't looked this name up, so assume the worst.
                needed = ceiling
            elif (follower := followers[name]) is not None:
                reached[name] = ceiling
                needed = max(needed, min(ceiling, own_rights(follower)))
                waiting.append((follower, ceiling))
            elif counts_missing and name in job.then_rights:
                # There is no such job yet. `recorded_rights` left the entry for this case.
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
    """Return ``then_rights`` for a job whose output is decided by a user with rights ``author``.

    A limit that ``definition`` already has is never raised here, only lowered to ``author``.

    An author with fewer than all rights is recorded for each link. A link without an entry has no
    limit, so an author with all rights usually needs none, and most chains store nothing. The
    exception is a follower that takes more rights than the job itself, where a missing one counts
    as a command. That entry limits nothing, but has two readers: ``rights_for`` only counts a
    missing follower if its link has an entry, and ``everbell doctor`` may report a job without
    entries as unchecked.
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
