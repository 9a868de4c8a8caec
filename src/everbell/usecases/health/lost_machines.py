"""Reports the machines that a cluster has lost, before a further loss stops its jobs."""

from shlex import quote
from typing import NamedTuple

from everbell.domain.amounts import count
from everbell.domain.cluster.lost_machines import LOST_US, LostMachine
from everbell.domain.health.server import ServerProblem
from everbell.domain.hint_codes import not_on_pages
from everbell.domain.messages import At, Do, Message, Text
from everbell.ports.cluster import ClusterStore
from everbell.usecases.context import Actor, Services


class ReserveWarning(NamedTuple):
    """Why the failure of one more machine can stop all jobs, and what to do about it."""

    text: str
    hint: Text


async def of_cluster(services: Services, actor: Actor) -> list[ServerProblem]:
    """Return the problems of lost machines. An actor of one project gets none."""
    actor.require("read")
    if actor.project_id is not None:
        return []
    return await lost_machine_problems(services.store, services.clock.now_us())


async def lost_machine_problems(store: ClusterStore, now_us: int) -> list[ServerProblem]:
    """Return a problem for each machine that has been lost for ``LOST_US``. Raises StoreError."""
    return [
        ServerProblem("lost_machine", machine.name, _detail(machine))
        for machine in await store.lost_machines()
        if machine.since_us <= now_us - LOST_US
    ]


async def reserve_warning(store: ClusterStore) -> ReserveWarning | None:
    """Return a warning unless rqlite is known to survive a failure, or isn't used."""
    replication = await store.replication()
    if replication is None or replication.may_fail > 0:
        return None
    if replication.starting:
        # These members are reachable, so they vote. But while no Everbell node is up on them, they
        # may still be copying the data, so `may_fail` doesn't count on them.
        names = ", ".join(replication.starting)
        return ReserveWarning(
            f"rqlite may survive no failure: no node is up on {names}, which may still lack data",
            "wait for a starting node; a member with --database-only votes, but isn't counted",
        )
    members = count(len(replication.members) - len(replication.unreachable), "reachable member")
    return ReserveWarning(
        f"rqlite has {members} and can survive no failure: if one fails, all jobs stop",
        Message(t"add a member, for example with `{Do('node join')}` on a new machine"),
    )


def _detail(machine: LostMachine) -> Text:
    since = At(machine.since_us)
    if machine.may_fail is None:  # it isn't a member of rqlite: the database runs elsewhere
        remove = Do(f"node remove {quote(machine.name)}")
        text = Message(t"it died at {since}; start it again or start another node, or remove it")
        return Message(text, not_on_pages(t": {remove}"))
    if machine.may_fail == 0:
        reserve = "no more members may fail, or all jobs stop"
    else:
        members = "member" if machine.may_fail == 1 else "members"
        reserve = f"{machine.may_fail} more {members} may fail"
    return Message(t"this member of rqlite has been unreachable since {since}; {reserve}")
