"""A drained node excuses a job's delay, unless another node of the job has crashed."""

import pytest

from everbell.domain.machines.machines import DIRECTORY_LABEL
from everbell.domain.machines.no_machine import is_drained
from everbell.stores.sqlite import SqliteStore
from support.contracts.making import NOW, SEC, add_job, node


def life(name, state, seconds=(0, 100), *, role="db", drained=""):
    started_us, ended_us = (NOW + second * SEC for second in seconds)
    return node(
        name,
        id=f"{name}-{started_us}",
        state=state,
        started_us=started_us,
        heartbeat_us=ended_us,
        lease=ended_us + 10 * SEC,
        labels=(f"role={role}", f"{DIRECTORY_LABEL}=one"),
        drained=drained,
    )


CRASHED = life("b", "dead")
LATER = (200, 1000)


@pytest.mark.parametrize(
    ("others", "is_excused"),
    [
        pytest.param([CRASHED], False, id="crashed"),
        pytest.param([life("b", "up")], False, id="lease expired"),
        pytest.param([CRASHED, life("a", "up", LATER, drained="x")], False, id="drained restarts"),
        pytest.param([CRASHED, life("c", "up", LATER, role="web")], False, id="unfit newcomer"),
        pytest.param([life("b", "left")], True, id="stopped"),
        pytest.param([CRASHED, life("b", "left", LATER)], True, id="restarted and stopped"),
        pytest.param([CRASHED, life("b", "up", LATER, role="web")], True, id="relabelled"),
        pytest.param([CRASHED, life("c", "up", LATER, drained="x")], True, id="replaced"),
    ],
)
async def test_a_drain_does_not_hide_a_crash(others, is_excused):
    store = SqliteStore.in_memory()
    job = await add_job(store, run_on="role=db")
    await store.close()
    drained = life("a", "left", (0, 150), drained="x")
    assert is_drained(job, [drained, *others], NOW + 1000 * SEC) is is_excused


async def test_a_node_that_returns_from_service_drained_replaces_no_crashed_one():
    store = SqliteStore.in_memory()
    job = await add_job(store, run_on="role=db")
    await store.close()
    serviced = [life("a", "left", (0, 50), drained="x"), life("a", "up", LATER, drained="x")]
    assert not is_drained(job, [CRASHED, *serviced], NOW + 1000 * SEC)
