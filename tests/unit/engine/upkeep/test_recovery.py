"""How often a node polls for dead nodes and for their *orphans*, the runs that they have left.

`Recovery.step` does one round, and returns the pause until the next in seconds. The usual pause is
`PERIOD_S`. If the database notices a death at once (`sees_deaths`), it is `DEAD_POLL_S`, 0.25 s.
The clock starts at `BASE_US`, and only `run_for` advances it.
"""

from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from everbell.config.schema import Settings
from everbell.domain.attempts.retries import Defaults
from everbell.domain.jobs.policies import Retry
from everbell.domain.run import Run, RunKey
from everbell.domain.times import US
from everbell.engine.agents.silent import SilentAgents
from everbell.engine.upkeep.recovery import DEAD_POLL_S, Recovery
from everbell.ports.store import Verdict
from support.virtual.hand_clock import BASE_US, HandClock

PERIOD_S = 2.0
IN_AN_HOUR_US = BASE_US + 3600 * US


class FakeStore:
    """Returns the `dead_nodes` and `orphaned_runs` that a test sets, and counts those `queries`.

    `can_check_leases` is the heartbeat's answer to whether this node may declare others dead.
    """

    def __init__(self, *, sees_deaths: bool) -> None:
        self.sees_deaths = sees_deaths
        self.can_check_leases = True
        self.dead_nodes: list[str] = []
        self.orphaned_runs: list[Run] = []
        self.queries = {"declare_dead": 0, "orphans": 0}
        self.recovered_runs: list[Run] = []

    async def declare_dead(self, _now_us: int) -> list[str]:
        self.queries["declare_dead"] += 1
        dead, self.dead_nodes = self.dead_nodes, []
        return dead

    async def orphans(self, _now_us: int, limit: int) -> list[Run]:
        self.queries["orphans"] += 1
        return self.orphaned_runs[:limit]

    async def get_jobs(self, _ids: Any) -> list[Any]:
        return []

    async def list_nodes(self) -> list[Any]:
        return []

    async def recover(self, verdicts: list[Verdict], _now_us: int) -> int:
        self.recovered_runs += [verdict.run for verdict in verdicts]
        self.orphaned_runs = self.orphaned_runs[len(verdicts) :]
        return len(verdicts)


def ignore(*_: Any) -> None:
    return


def make_recovery(store, clock, *, on_event=ignore, on_stored_time=ignore) -> Recovery:
    """`on_event` gets "died" and "recovered". `on_stored_time` stands for the clock's method."""
    agents = SilentAgents(store, Mock(), Settings(), Mock())
    agents.extend_after_outage = AsyncMock(return_value=False)
    return Recovery(
        Mock(wraps=clock, on_stored_time=on_stored_time),
        store=store,
        heartbeat=Mock(
            lease_checks_reliable=lambda: store.can_check_leases, lease_check_time_us=clock.now_us
        ),
        agents=agents,
        defaults=Defaults(http_timeout_s=1.0, process_timeout_s=1.0, retry=Retry(), max_crashes=3),
        shift_to_run_time=lambda _: 0,
        on_death=lambda: on_event("died"),
        on_recovered=lambda: on_event("recovered"),
        period_s=PERIOD_S,
    )


def make_run(slot_us: int, **fields: Any) -> Run:
    return Run(key=RunKey(slot_us, 1), project_id=1, version=1, **fields)


async def run_for(recovery: Recovery, clock: HandClock, seconds: float) -> None:
    """Repeat the step, and advance the clock by each pause that it asks for."""
    end = clock.at + seconds
    while clock.at < end - 1e-9:
        clock.go(await recovery.step())


@pytest.mark.parametrize(
    ("sees_deaths", "polls_for_dead_nodes"),
    [
        pytest.param(True, 40, id="every 0.25 s if the store sees deaths"),
        pytest.param(False, 5, id="every 2 s otherwise"),
    ],
)
async def test_a_store_that_sees_deaths_is_polled_more_often_but_not_for_orphans(
    sees_deaths: bool, polls_for_dead_nodes: int
) -> None:
    store, clock = FakeStore(sees_deaths=sees_deaths), HandClock()

    await run_for(make_recovery(store, clock), clock, seconds=10.0)

    assert store.queries["declare_dead"] == polls_for_dead_nodes
    assert store.queries["orphans"] == 5  # every 2 s


async def test_the_run_of_a_dead_node_is_recovered_at_the_next_poll() -> None:
    store, clock = FakeStore(sees_deaths=True), HandClock()
    events: list[str] = []
    recovery = make_recovery(store, clock, on_event=events.append)
    await run_for(recovery, clock, seconds=1.0)  # the next query for orphans is a second away
    orphan = make_run(BASE_US, state="running", node="n1")

    store.dead_nodes = ["n1"]
    store.orphaned_runs = [orphan]
    await run_for(recovery, clock, seconds=DEAD_POLL_S)

    assert store.recovered_runs == [orphan]
    assert events == ["died", "recovered"]


async def test_many_orphans_are_recovered_in_batches_without_a_pause() -> None:
    store = FakeStore(sees_deaths=False)
    store.orphaned_runs = [make_run(BASE_US + n, state="claimed", node="n1") for n in range(1200)]
    recovery = make_recovery(store, HandClock())

    # A step recovers up to 500 orphans.
    pause_after_500 = await recovery.step()
    pause_after_1000 = await recovery.step()
    pause_after_all = await recovery.step()

    assert pause_after_500 == 0.0
    assert pause_after_1000 == 0.0
    assert pause_after_all == PERIOD_S
    assert len(store.recovered_runs) == 1200


async def test_a_node_that_may_not_declare_deaths_sends_no_queries() -> None:
    store, clock = FakeStore(sees_deaths=True), HandClock()
    recovery = make_recovery(store, clock)
    store.can_check_leases = False

    await run_for(recovery, clock, seconds=5.0)

    assert store.queries == {"declare_dead": 0, "orphans": 0}


async def test_a_node_polls_for_the_dead_often_only_while_others_live() -> None:
    recovery = make_recovery(FakeStore(sees_deaths=True), HandClock())

    recovery.on_nodes_seen([Mock(id="n2", is_agent=False, state="left")])
    pause_alone = await recovery.step()
    recovery.on_nodes_seen([Mock(id="n3", is_agent=False, state="up")])
    pause_with_a_peer = await recovery.step()

    assert pause_alone == PERIOD_S
    assert pause_with_a_peer == DEAD_POLL_S


async def test_a_node_that_was_suspended_during_its_query_for_orphans_recovers_none() -> None:
    store = FakeStore(sees_deaths=False)

    async def suspend_during_query(_now_us: int, _limit: int) -> list[Run]:
        store.can_check_leases = False
        return [make_run(BASE_US, state="claimed")]

    store.orphans = suspend_during_query  # type: ignore[method-assign, assignment]

    await make_recovery(store, HandClock()).step()

    assert store.recovered_runs == []


@pytest.mark.parametrize(
    ("state", "reached_us"),
    [
        pytest.param("running", IN_AN_HOUR_US, id="a running run has reached its due time"),
        pytest.param("claimed", BASE_US, id="a claimed run may be a retry that waits"),
    ],
)
async def test_recovery_reports_the_time_that_the_dead_nodes_clock_has_reached(
    state: str, reached_us: int
) -> None:
    """If the reported time is in the future, this node's clock learns that the other was ahead."""
    store = FakeStore(sees_deaths=False)
    # `claimed_us` doesn't show a wrong clock, because an earlier correction has moved it back.
    orphan = make_run(IN_AN_HOUR_US, state=state, due_us=IN_AN_HOUR_US, claimed_us=BASE_US)
    store.orphaned_runs = [orphan]
    reported_times: list[int] = []
    recovery = make_recovery(store, HandClock(), on_stored_time=reported_times.append)

    await recovery.step()

    assert reported_times == [reached_us]
