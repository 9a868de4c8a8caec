"""`job run --wait` names a missing function, even if a node has first claimed the run."""

import pytest

from everbell.cli.api import Log
from everbell.cli.jobs import running

CLAIMED = {"state": "claimed"}
QUEUED = {"state": "queued"}
EXPLAINED = {"state": "queued", "why_code": "function"}


class ScriptedApi:
    """Shows a run in each of these states in turn."""

    def __init__(self, states, output):
        self.unread = list(states)
        self._output = output

    def call(self, operation, run_id):
        return {"data": self.unread.pop(0)}

    def log(self, run_id, attempt):
        return Log(self._output, note="")


@pytest.mark.parametrize(
    ("states", "output"),
    [
        pytest.param([CLAIMED, QUEUED, EXPLAINED], b"", id="the node returns it"),
        pytest.param([QUEUED, CLAIMED], b"first line", id="output isn't held back"),
        pytest.param([CLAIMED, {"state": "running"}], b"", id="long and silent"),
        pytest.param([{"state": "succeeded"}], b"", id="short"),
    ],
)
def test_it_waits_until_the_run_has_started_or_the_cause_is_known(states, output, monkeypatch):
    monkeypatch.setattr(running, "CLAIM_POLL_S", 0)
    api = ScriptedApi(states, output)

    running._wait_for_start(api, "1-1", None)

    assert api.unread == []
