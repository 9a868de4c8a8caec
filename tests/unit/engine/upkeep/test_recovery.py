"""How often the dead, and what they left, are looked for."""

from __future__ import annotations

from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from everbell.config.schema import Settings
from everbell.domain.attempts.retries import Defaults
from everbell.domain.job import Retry
from everbell.domain.run import Run, RunKey
from everbell.engine.agents.silent import SilentAgents
from everbell.engine.upkeep.recovery import DEAD_POLL_S, Recovery
from everbell.ports.store import Verdict
from support.virtual.hand_clock import BASE_US, HandClock


class Graves:
    """A store with scripted deaths of nodes."""

    def __init__(self, *, sees_deaths: bool) -> None:
        self.sees_deaths = sees_deaths
        self.may_judge = True
        self.dead: list[str] = []
        self.left: list[Run] = []
        self.asked = {"declare_dead": 0, "orphans": 0}
        self.verdicts: list[Verdict] = []

    async def declare_dead(self, _now_us: int) -> list[str]:
        self.asked["declare_dead"] += 1
        dead, self.dead = self.dead, []
        return dead

    async def orphans(self, _now_us: int, limit: int) -> list[Run]:
        self.asked["orphans"] += 1
        return self.left[:limit]

    async def get_jobs(self, _ids: Any) -> list[Any]:
        return []

    async def list_nodes(self) -> list[Any]:
        return []

    async def recover(self, verdicts: list[Verdict], _now_us: int) -> int:
        self.verdicts += verdicts
        self.left = self.left[len(verdicts) :]
        return len(verdicts)


def recovery(store: Graves, clock: HandClock, reports: list[str] | None = None) -> Recovery:
    reports = [] if reports is None else reports
    agents = SilentAgents(store, Mock(), Settings(), Mock())
    agents.extend_after_outage = AsyncMock(return_value=False)
    return Recovery(
        Mock(wraps=clock, on_stored_time=lambda _: None),
        store=store,  # type: ignore[arg-type]  # only these methods are called
        heartbeat=Mock(
            lease_checks_reliable=lambda: store.may_judge, lease_check_time_us=clock.now_us
        ),
        agents=agents,
        defaults=Defaults(http_timeout_s=1.0, process_timeout_s=1.0, retry=Retry(), max_crashes=3),
        on_death=lambda: reports.append("died"),
        on_recovered=lambda: reports.append("recovered"),
        period_s=2.0,
    )


async def steps(one: Recovery, clock: HandClock, seconds: float) -> None:
    end = clock.at + seconds
    while clock.at < end - 1e-9:
        clock.go(await one.step())


@pytest.mark.parametrize(("sees", "looks"), [(True, 40), (False, 5)])
async def test_a_store_that_sees_deaths_is_asked_often_but_only_for_the_dead(
    *, sees: bool, looks: int
) -> None:
    store, clock = Graves(sees_deaths=sees), HandClock()
    await steps(recovery(store, clock), clock, 10.0)
    assert store.asked == {"declare_dead": looks, "orphans": 5}


async def test_what_a_dead_node_left_is_taken_care_of_at_once() -> None:
    store, clock = Graves(sees_deaths=True), HandClock()
    reports: list[str] = []
    one = recovery(store, clock, reports)
    await steps(one, clock, 1.0)
    store.dead = ["n1"]
    key = RunKey(BASE_US, 1)
    store.left = [Run(key=key, project_id=1, version=1, state="running", node="n1")]
    await steps(one, clock, DEAD_POLL_S)
    assert [it.run.key for it in store.verdicts] == [key]
    assert reports == ["died", "recovered"]


async def test_many_orphans_are_taken_care_of_without_a_pause() -> None:
    store, clock = Graves(sees_deaths=False), HandClock()
    store.left = [
        Run(key=RunKey(BASE_US + number, 1), project_id=1, version=1, state="claimed", node="n1")
        for number in range(1200)
    ]
    one = recovery(store, clock)
    assert [await one.step() for _ in range(3)] == [0.0, 0.0, 2.0]
    assert len(store.verdicts) == 1200


async def test_a_node_that_may_not_declare_deaths_sends_no_queries() -> None:
    store, clock = Graves(sees_deaths=True), HandClock()
    one = recovery(store, clock)
    store.may_judge = False
    await steps(one, clock, 5.0)
    assert store.asked == {"declare_dead": 0, "orphans": 0}


async def test_a_node_polls_for_the_dead_often_only_while_others_live() -> None:
    one = recovery(Graves(sees_deaths=True), HandClock())
    one.on_nodes_seen([Mock(id="n2", is_agent=False, state="left")])
    assert await one.step() == 2.0
    one.on_nodes_seen([Mock(id="n3", is_agent=False, state="up")])
    assert await one.step() == DEAD_POLL_S


async def test_a_node_that_was_paused_while_it_looked_for_orphans_recovers_none() -> None:
    store, clock = Graves(sees_deaths=False), HandClock()

    async def paused(_now_us: int, _limit: int) -> list[Run]:
        store.may_judge = False
        return [Run(key=RunKey(BASE_US, 1), project_id=1, version=1, state="claimed")]

    store.orphans = paused  # type: ignore[method-assign, assignment]
    await recovery(store, clock).step()
    assert store.verdicts == []


@pytest.mark.parametrize(("state", "is_ahead"), [("running", True), ("claimed", False)])
async def test_a_run_that_was_running_before_its_due_time_shows_that_a_clock_was_ahead(
    state: Any, *, is_ahead: bool
) -> None:
    store, clock, times = Graves(sees_deaths=False), HandClock(), list[int]()
    # An earlier correction has moved ``claimed_us`` back. A claimed run may be a retry that waits.
    due_us = BASE_US + 3_600_000_000
    key = RunKey(due_us, 1)
    store.left = [
        Run(key=key, project_id=1, version=1, state=state, due_us=due_us, claimed_us=BASE_US)
    ]
    one = recovery(store, clock)
    one._on_stored_time = times.append
    await one.step()
    assert times == [due_us if is_ahead else BASE_US]
