"""What the command line does after a response was lost."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from everbell.cli.api import Api, NodeTransport
from everbell.cli.urls import ping
from everbell.client import AnswerLost, Unreachable
from everbell.client.sync.transport import Transport
from everbell.client.wire import Reply


def test_only_safe_requests_go_to_the_database_after_the_node_lost_a_response(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(Transport, "send", Mock(side_effect=AnswerLost("timed out")))
    database = Mock()
    database.send.return_value = Reply(200, {}, b'{"data": []}')
    api = Api(NodeTransport(tmp_path / "socket", lambda: database))
    with pytest.raises(AnswerLost):
        api.call("runs_retry", "1-2")
    database.send.assert_not_called()
    assert api.call("jobs_list") == {"data": []}


def test_a_ping_may_have_arrived_before_the_server_went_down(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    failures = [AnswerLost("timed out"), Unreachable("connection refused")]
    monkeypatch.setattr(Transport, "send", Mock(side_effect=failures))
    monkeypatch.setattr(ping, "_send_by_proxy", Mock(return_value=""))
    error = ping._send("http://127.0.0.1/ping/a", pauses_s=(0.0,))
    assert isinstance(error, AnswerLost)
    assert isinstance(error, Unreachable)
