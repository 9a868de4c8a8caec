"""A stand-in for Docker and Podman with one container, and a restart that takes no real time."""

import asyncio

from everbell.config.schema import Containers, Settings
from everbell.domain.jobs.actions import ContainerAction
from everbell.domain.machines.containers import EngineError
from everbell.domain.times import US
from everbell.executors.container.api import EngineApi
from everbell.executors.container.executor import ContainerExecutor
from support.contracts.executor_contract import SLOT_US, ListSink, assignment

RESTART = ContainerAction(container="app", restart=True)
DAEMON_STOP_S = 60
"""Docker's option `default-stop-timeout`."""


class InstantClock:
    def __init__(self, start_us):
        self._start_us = start_us
        self._passed_s = 0.0

    def monotonic(self):
        return self._passed_s

    def now_us(self):
        return self._start_us + int(self._passed_s * US)

    async def sleep(self, seconds):
        self._passed_s += seconds
        await asyncio.sleep(0)


class FakeEngine:
    """Has the running container "app".

    ``given_stop_times`` has the seconds that each restart gave the container to stop.
    """

    def __init__(self, monkeypatch):
        self.state = {"Status": "running", "StartedAt": "2020-01-01T00:00:00.123456789Z"}
        self.config = {}
        self.after_restart = {"StartedAt": "2020-01-02T00:00:00.123456789Z"}
        self.error = None
        self.given_stop_times = []
        monkeypatch.setattr(EngineApi, "call", self.call)
        monkeypatch.setattr(EngineApi, "post_slowly", self.post_slowly)

    async def call(self, _method, path, **_query):
        if path == "/containers/json":
            return [{"Id": "c0ffee", "Names": ["/app"], "State": "running"}]
        return {"State": self.state, "Config": self.config, "HostConfig": {}}

    async def post_slowly(self, _path, _extra_s, t=DAEMON_STOP_S):
        if int(t) < 0:  # Podman reads `t` as an unsigned number
            raise EngineError("failed to parse parameters", http_status=400)
        self.given_stop_times.append(int(t))
        self.state |= self.after_restart
        if self.error:
            raise self.error


async def restart(sink=None, *, late_s=0, **run):
    """Run an attempt ``late_s`` after its slot, and return its outcome. ``run`` sets its fields."""
    clock = InstantClock(SLOT_US + late_s * US)
    executor = ContainerExecutor(Settings(containers=Containers(socket="/unused")), clock)
    work = assignment(RESTART, **{"attempt": 1, **run})
    return await executor.run(work, asyncio.Event(), sink or ListSink())
