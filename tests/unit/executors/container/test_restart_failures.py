"""Restarts in situations that a real engine doesn't produce on request, or only after minutes."""

import pytest

from everbell.domain.fields import YEAR_S
from everbell.domain.jobs.kinds import action_problems
from everbell.domain.machines.containers import EngineError
from support.contracts.executor_contract import ListSink
from support.servers.fake_container_engine import DAEMON_STOP_S, RESTART, FakeEngine, restart


@pytest.fixture
def engine(monkeypatch):
    return FakeEngine(monkeypatch)


@pytest.mark.parametrize("stop_s", [0, 90])
async def test_a_container_gets_its_own_stop_time(engine, stop_s):
    engine.config["StopTimeout"] = stop_s

    await restart()

    assert engine.given_stop_times == [stop_s]


async def test_a_container_without_a_stop_time_gets_that_of_the_daemon(engine):
    await restart()

    assert engine.given_stop_times == [DAEMON_STOP_S]


async def test_podman_restarts_a_container_that_must_never_be_killed(engine):
    engine.config["StopTimeout"] = -1

    outcome = await restart()

    assert outcome.state == "succeeded"
    assert engine.given_stop_times[0] > YEAR_S


async def test_after_a_lost_reply_the_new_start_counts(engine):
    engine.error = EngineError("no valid reply")

    outcome = await restart()

    assert outcome.state == "succeeded"
    assert len(engine.given_stop_times) == 1


async def test_a_lost_reply_without_a_new_start_fails(engine):
    engine.error = EngineError("no valid reply")
    engine.after_restart = {"Status": "exited"}

    outcome = await restart()

    assert outcome.error == "container app may not be running: no valid reply"


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ({"Status": "exited", "ExitCode": 3}, "exited with code 3 after its restart; see its log"),
        ({"Health": {"Status": "unhealthy"}}, "is unhealthy after its restart"),
    ],
)
async def test_a_container_that_does_not_come_back_fails_the_run(engine, change, error):
    engine.after_restart |= change

    outcome = await restart()

    assert outcome.error == f"container app {error}"


async def test_a_health_check_without_a_result_gets_a_note(engine):
    engine.config["Healthcheck"] = {"StartPeriod": 60_000_000_000}
    engine.after_restart["Health"] = {"Status": "starting"}
    sink = ListSink()

    outcome = await restart(sink)

    assert outcome.state == "succeeded"
    assert "its health check has no result after 360 s" in sink.text()


def test_a_restart_cannot_be_a_check():
    [problem] = action_problems(RESTART, check=True)

    assert problem.message == "can't be used in a check"
