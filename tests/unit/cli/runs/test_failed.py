"""Failed work, and tags with an effect, on the command line."""

import json

import pytest

from everbell.usecases.runs import failed_work
from support.callers.interfaces import Interfaces
from support.databases.failing import end_queued


def test_failed_work_is_shown_and_only_changed_after_a_confirmation(cli, monkeypatch):
    monkeypatch.setattr(failed_work, "PAGE", 2)
    with Interfaces(cli, ()) as interfaces:
        for name, number in (("remind", 5), ("off", 1)):
            assert cli("job", "create", name, "--", "true") == 0
            for data in range(number):
                interfaces.api("POST", f"/jobs/{name}/runs", {"data": data})
        first, *_ = interfaces.run(
            end_queued(interfaces.services.store, interfaces.services.clock.now_us())
        )
    assert cli("job", "disable", "off") == 0
    assert cli("status") == 0
    assert "6 failed runs are still not done" in cli.out
    assert cli("failed", "list", "--job", "remind", "--since", "1h", "--json") == 0
    assert len(json.loads(cli.out)["data"]) == 5

    assert cli("failed", "dismiss") == 2
    assert "Dismiss 6 failed runs?" in cli.err
    assert cli("failed", "dismiss", "--job", "", "--yes") == 2
    assert cli("failed", "dismiss", first.id, "--yes") == 0
    for words, said in (
        ("--dry-run", "4 failed runs to retry"),
        ("--yes", "4 failed runs queued"),
        ("--yes", "0 failed runs queued"),
    ):
        assert cli("failed", "retry", words) == 0
        assert said in cli.out
        assert "1 left out: the job is disabled or parked; add --include stopped" in cli.err
    assert cli("job", "delete", "remind", "off") == 2
    assert "has 4 waiting runs" in cli.err
    assert "has 1 failed run," in cli.err


def test_tags_can_be_added_and_removed_without_losing_others(cli):
    assert cli("job", "create", "j", "--tag", "@reboot", "--tag", "old", "--", "true") == 0
    assert cli("job", "edit", "j", "--add-tag", "prod", "--remove-tag", "old", "--json") == 0
    answer = json.loads(cli.out)
    assert answer["data"]["tags"] == ["@reboot", "prod"]
    assert answer.get("notes") is None
    assert cli("job", "edit", "j", "--tag", "a", "--add-tag", "b") == 2
    assert cli("job", "edit", "j", "--tag", "prod") == 0
    assert "no longer runs when its machine starts" in cli.err


@pytest.mark.parametrize(("status", "times"), [(429, 1), (503, 0)])
def test_a_retry_gives_the_advice_about_429_once(cli, monkeypatch, status, times):
    monkeypatch.setattr(failed_work, "PAGE", 2)
    monkeypatch.setattr("everbell.cli.runs.failed.confirm", lambda *_, **__: None)
    cli("job", "create", "hook", "--http", "http://example.com/")
    with Interfaces(cli, ()) as interfaces:
        for data in range(3):
            interfaces.api("POST", "/jobs/hook/runs", {"data": data})
        interfaces.run(
            end_queued(interfaces.services.store, interfaces.services.clock.now_us(), code=status)
        )
        page = interfaces.open("failed/retry")

    assert cli("failed", "retry") == 0

    assert cli.err.count("callbacks.rates") == times
    assert page.text.count("callbacks.rates") == times
