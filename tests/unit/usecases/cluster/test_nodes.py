"""Listing, draining and removing nodes. Their state is current without a poll by another node.

The clock stands at `T0`. A heartbeat stores a node, whose lease then lasts for six seconds. A
node's id is its name, unless a test gives it another: each start of a process has a new id.
"""

import pytest
from msgspec.structs import replace

from everbell.config.schema import Settings
from everbell.domain.cluster.node import Node
from everbell.domain.cluster.placement import SHARDS
from everbell.domain.errors import ConflictError, ForbiddenError, NotFoundError
from everbell.ports.store import ShardAssignment
from everbell.stores.sqlite import SqliteStore
from everbell.usecases.cluster import nodes
from everbell.usecases.context import LOCAL, Services

T0 = 1_770_000_000_000_000
LEASE_END_US = T0 + 6_000_000


class Clock:
    us = T0

    def now_us(self):
        return self.us


@pytest.fixture
def store():
    return SqliteStore.in_memory()


@pytest.fixture
def services(store):
    clock = Clock()
    return Services(
        store=store, clock=clock, entropy=None, settings=Settings(), secret_key=b"k" * 32, checks={}
    )


def node(name, state="up", **changes):
    plain = Node(
        id=name,
        name=name,
        host="h",
        pid=1,
        version="1",
        started_us=T0,
        heartbeat_us=T0,
        lease_until_us=LEASE_END_US,
        state=state,
        workers=1,
        running=1,
        queued=2,
        rss_bytes=0,
        cpu_percent=0.0,
    )
    return replace(plain, **changes)


def expire_leases(services):
    services.clock.us = LEASE_END_US + 1


async def listed(services, field):
    """Return this field of each node in the list of nodes."""
    return [getattr(one, field) for one in await nodes.list_nodes(services)]


async def audit_log(store):
    """Return the action and the target of each entry, newest first."""
    return [(entry.what, entry.target) for entry in await store.list_audit(None, 10)]


async def test_a_node_shows_the_reason_of_its_heartbeat_until_its_lease_expires(services, store):
    await store.heartbeat(node("a", "throttled", reason="CPU 99 %"))
    await store.heartbeat(node("b", "draining", reason="new kernel"))
    await store.drain("b", "new kernel", services.clock.now_us())
    await store.heartbeat(node("c", reason="redis: can't be reached"))

    reasons = await listed(services, "reason")
    _, _, c = (await nodes.survey(services)).members
    expire_leases(services)
    later_reasons = await listed(services, "reason")

    assert reasons == ["CPU 99 %", "new kernel", "redis: can't be reached"]
    assert c.notes == ("redis: can't be reached",)  # on a node that is up, it is a warning
    assert later_reasons == ["", "", ""]


async def test_a_node_whose_lease_is_over_is_shown_as_dead(services, store):
    await store.heartbeat(node("a"))
    await store.heartbeat(node("b"))
    await store.leave("b", T0)
    assert await listed(services, "state") == ["up", "left"]

    expire_leases(services)

    assert await listed(services, "state") == ["dead", "left"]
    assert await listed(services, "running") == [0, 0]


# --- the survey of a cluster ----------------------------------------------------------------------


async def test_a_survey_without_nodes_has_no_assignment_and_no_load_ratio(services):
    survey = await nodes.survey(services)

    assert survey.epoch == 0
    assert survey.assigned == 0
    assert survey.ratio is None


@pytest.fixture
async def survey(services, store):
    """Of the 1,024 shards, `a` owns a quarter, `b` a half, and the dead node `c` a quarter."""
    await store.heartbeat(node("a", tzdata="2026a"))
    await store.heartbeat(node("b", tzdata="2025b"))
    await store.heartbeat(node("c", "dead"))
    owners = ("a", "b", "b", "c") * (SHARDS // 4)
    await store.set_assignment(ShardAssignment(epoch=1, owners=owners))
    await store.report_loads({0: 30.0, 1: 10.0, 2: 50.0}, T0)  # by shard
    return await nodes.survey(services)


async def test_a_survey_counts_only_the_shards_of_live_nodes(survey):
    a, b, dead = survey.members

    assert a.shards == 256
    assert b.shards == 512
    assert dead.shards == 0
    assert survey.assigned == 256 + 512
    assert survey.shards == SHARDS
    assert survey.alive == 2
    assert survey.epoch == 1


async def test_a_survey_adds_up_the_loads_of_shards_and_compares_the_nodes(survey):
    a, b, dead = survey.members

    assert a.load == 30.0  # shard 0
    assert b.load == 60.0  # shards 1 and 2
    assert dead.load == 0.0
    assert survey.load == 90.0
    assert survey.ratio == 2.0  # the load of b, divided by that of a


async def test_a_survey_warns_of_different_time_zone_rules_on_live_nodes(survey):
    a, _, dead = survey.members

    assert a.notes[0].startswith("tzdata: time zone rules are 2026a here and 2025b")
    assert dead.notes == ()


# --- drain and resume -----------------------------------------------------------------------------


@pytest.fixture
async def drained(services, store):
    """The status of node `a`, which was drained by its id."""
    await store.heartbeat(node("a", id="n1"))
    return await nodes.drain(services, LOCAL, "n1", " new kernel ")


async def test_a_drain_by_id_returns_the_node_with_the_trimmed_reason(drained):
    assert drained.node.name == "a"
    assert drained.node.drained == "new kernel"


async def test_a_new_process_with_the_same_name_is_drained_too(store, drained):
    restarted = await store.heartbeat(node("a", id="n2"))

    assert restarted.drained == "new kernel"


async def test_only_a_drain_or_resume_that_changes_something_is_audited(services, store, drained):
    await store.heartbeat(node("a", id="n2"))

    # The same reason again adds no entry to that of the first drain.
    await nodes.drain(services, LOCAL, "a", "new kernel")
    assert await audit_log(store) == [("node.drain", "a")]

    # A drain without a reason changes it to the name of the actor.
    status = await nodes.drain(services, LOCAL, "a")
    assert status.node.drained == "by local"
    assert await audit_log(store) == [("node.drain", "a"), ("node.drain", "a")]

    # A resume by name ends the drain, so a second one, by id, changes nothing.
    status = await nodes.resume(services, LOCAL, "a")
    await nodes.resume(services, LOCAL, "n1")
    assert status.node.drained == ""
    assert await audit_log(store) == [
        ("node.resume", "a"),
        ("node.drain", "a"),
        ("node.drain", "a"),
    ]


async def test_an_unknown_node_cannot_be_drained(services, store):
    await store.heartbeat(node("a"))

    with pytest.raises(NotFoundError):
        await nodes.drain(services, LOCAL, "nobody")


async def test_an_actor_of_one_project_may_not_drain_a_node(services, store):
    await store.heartbeat(node("a"))
    project_actor = replace(LOCAL, project_id=1)

    with pytest.raises(ForbiddenError):
        await nodes.drain(services, project_actor, "a")


# --- remove ---------------------------------------------------------------------------------------


async def test_only_nodes_that_are_gone_are_removed_by_id_or_all_of_a_name(services, store):
    await store.heartbeat(node("a", "dead", id="n1"))
    await store.heartbeat(node("a", "dead", id="n2"))
    await store.heartbeat(node("b"))

    # A live node is refused.
    with pytest.raises(ConflictError, match="node b is up"):
        await nodes.remove(services, LOCAL, "b")

    # An id removes only that process.
    await nodes.remove(services, LOCAL, "n1")
    assert await listed(services, "id") == ["n2", "b"]

    # A name removes the rest. Node b can be removed once its lease has expired.
    await nodes.remove(services, LOCAL, "a")
    expire_leases(services)
    await nodes.remove(services, LOCAL, "b")
    assert await nodes.list_nodes(services) == []

    # A removed node is unknown, and only the three removals are audited.
    with pytest.raises(NotFoundError):
        await nodes.remove(services, LOCAL, "b")
    actions = [action for action, _ in await audit_log(store)]
    assert actions == ["node.remove"] * 3
