import json
from types import SimpleNamespace

import pytest

from everbell.config.schema import Callbacks
from everbell.domain.jobs.actions import CommandAction, HttpAction, ScriptAction
from everbell.executors.http.executor import HttpExecutor
from support.contracts.executor_contract import ExecutorContract

PRINT = 'echo "$EVERBELL_RUN_ID $EVERBELL_SLOT $EVERBELL_ATTEMPT $EVERBELL_TOKEN"'
HANG = "echo ready; exec sleep 60"


@pytest.fixture
async def http(clock):
    """An executor that may call the test's server, but no other loopback address."""
    callbacks = Callbacks(private_addresses="deny", allow=("127.0.0.1/32",))
    executor = HttpExecutor(callbacks, clock, "everbell/test")
    yield executor
    await executor.close()


def received_by_process(sink):
    return dict(zip(("id", "slot", "attempt", "token"), sink.text().split(), strict=True))


class TestHttp(ExecutorContract):
    @pytest.fixture
    def rig(self, http, server):
        def received(sink):
            headers = server.seen[-1].headers
            names = {"id": "webhook-id", "slot": "everbell-slot"}
            names |= {"attempt": "everbell-attempt", "token": "everbell-token"}
            return {key: headers[name] for key, name in names.items()}

        return SimpleNamespace(
            executor=http,
            good=HttpAction(url=f"{server.url}/ok"),
            bad=HttpAction(url=f"{server.url}/fail"),
            hanging=HttpAction(url=f"{server.url}/hang"),
            impossible=HttpAction(url=f"http://127.0.0.2:{server.port}/"),
            received=received,
        )


class TestBatch(ExecutorContract):
    @pytest.fixture
    def rig(self, http, server):
        def received(sink):
            run = json.loads(server.seen[-1].body)[0]["run"]
            return {key: str(run[key]) for key in ("id", "slot", "attempt", "token")}

        return SimpleNamespace(
            executor=http,
            good=HttpAction(url=f"{server.url}/ok", batch=True),
            bad=HttpAction(url=f"{server.url}/fail", batch=True),
            hanging=HttpAction(url=f"{server.url}/hang", batch=True),
            impossible=HttpAction(url=f"http://127.0.0.2:{server.port}/", batch=True),
            received=received,
        )


class TestCommand(ExecutorContract):
    @pytest.fixture
    def rig(self, command):
        return SimpleNamespace(
            executor=command,
            good=CommandAction(argv=("sh", "-c", PRINT)),
            bad=CommandAction(argv=("sh", "-c", "exit 3")),
            hanging=CommandAction(argv=("sh", "-c", HANG)),
            impossible=CommandAction(argv=("no-such-program-here",)),
            received=received_by_process,
        )


class TestScript(ExecutorContract):
    @pytest.fixture
    def rig(self, script):
        return SimpleNamespace(
            executor=script,
            good=ScriptAction(text=PRINT),
            bad=ScriptAction(text="exit 3"),
            hanging=ScriptAction(text=HANG),
            impossible=ScriptAction(text="x", interpreter="bsh"),
            received=received_by_process,
        )
