"""After an installation without extras, `doctor` names the alerts that can't be sent."""

import io

import pytest

from everbell.executors.notify import chat

pytestmark = pytest.mark.slow
SLACK = "slack://T0000/B0000/hiddentoken"


@pytest.mark.parametrize(
    ("address", "needs_library"),
    [
        (SLACK, True),
        ("${secret.CHAT}", True),
        ("https://discord.com/api/webhooks/1/hiddentoken", True),
        ("https://hooks.slack.com/services/T0000/B0000/hiddentoken", True),
        ("https://example.com/hook", False),
    ],
)
def test_doctor_names_an_alert_without_its_library(cli, monkeypatch, address, needs_library):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(SLACK.encode())))
    assert cli("secret", "set", "CHAT") == 0, cli.err
    assert cli("alert", "create", "ops", "--to", address) == 0, cli.err
    cli("doctor")
    assert "apprise" not in cli.out
    monkeypatch.setattr(chat, "is_installed", lambda: False)

    cli("doctor")

    assert ("chat messages of alert `ops`" in cli.out) == needs_library
    assert "hiddentoken" not in cli.out
