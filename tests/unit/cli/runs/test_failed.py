"""Failed work, and tags with an effect, on the command line.

A failed run with input stays on the list of `everbell failed` until it is retried or dismissed.
There is no terminal, so a command that needs a confirmation prints its question and fails.
"""

import json

import pytest

from everbell.cli.messages import EXIT_OK, EXIT_USAGE
from everbell.usecases.work import undone_work
from support.callers.interfaces import Interfaces
from support.databases.failing import end_queued

LEFT_OUT = "1 left out: the job is disabled or parked; add --include stopped"


def fail_queued_runs(interfaces, **result):
    services = interfaces.services
    return interfaces.run(end_queued(services.store, services.clock.now_us(), **result))


@pytest.fixture
def failed_runs(cli, monkeypatch):
    """Five failed runs of `remind`, and then one of the disabled job `off`."""
    monkeypatch.setattr(undone_work, "PAGE", 2)  # so that commands need several pages
    with Interfaces(cli, ()) as interfaces:
        for name, number in (("remind", 5), ("off", 1)):
            assert cli("job", "create", name, "--", "true") == EXIT_OK
            for data in range(number):
                interfaces.api("POST", f"/jobs/{name}/runs", {"data": data})
        runs = fail_queued_runs(interfaces)
    assert cli("job", "disable", "off") == EXIT_OK
    return runs


@pytest.fixture
def one_dismissed(cli, failed_runs):
    """Four failed runs of `remind` are left, and that of `off`."""
    assert cli("failed", "dismiss", failed_runs[0].id, "--yes") == EXIT_OK


def test_status_counts_the_failed_runs(cli, failed_runs):
    assert cli("status") == EXIT_OK

    assert "6 failed runs are still not done" in cli.out


def test_the_list_shows_the_failed_runs_of_one_job(cli, failed_runs):
    assert cli("failed", "list", "--job", "remind", "--since", "1h", "--json") == EXIT_OK

    assert len(json.loads(cli.out)["data"]) == 5


def test_nothing_is_dismissed_without_a_confirmation_or_for_an_empty_job_name(cli, failed_runs):
    assert cli("failed", "dismiss") == EXIT_USAGE
    assert "Dismiss 6 failed runs?" in cli.err
    assert cli("failed", "dismiss", "--job", "", "--yes") == EXIT_USAGE

    assert cli("status") == EXIT_OK
    assert "6 failed runs are still not done" in cli.out


def test_a_retry_queues_each_run_once_and_leaves_out_a_disabled_job(cli, one_dismissed):
    assert cli("failed", "retry", "--dry-run") == EXIT_OK
    assert "4 failed runs to retry" in cli.out
    assert LEFT_OUT in cli.err

    assert cli("failed", "retry", "--yes") == EXIT_OK
    assert "4 failed runs queued" in cli.out
    assert LEFT_OUT in cli.err

    assert cli("failed", "retry", "--yes") == EXIT_OK
    assert "0 failed runs queued" in cli.out
    assert LEFT_OUT in cli.err


def test_deleting_jobs_asks_and_names_their_waiting_and_failed_runs(cli, one_dismissed):
    assert cli("failed", "retry", "--yes") == EXIT_OK

    assert cli("job", "delete", "remind", "off") == EXIT_USAGE

    assert "has 4 waiting runs" in cli.err  # the retries of `remind`
    assert "has 1 failed run," in cli.err  # that of `off`


@pytest.fixture
def boot_job(cli):
    assert cli("job", "create", "j", "--tag", "@reboot", "--tag", "old", "--", "true") == EXIT_OK


def test_tags_can_be_added_and_removed_without_losing_others(cli, boot_job):
    assert cli("job", "edit", "j", "--add-tag", "prod", "--remove-tag", "old", "--json") == EXIT_OK

    answer = json.loads(cli.out)
    assert answer["data"]["tags"] == ["@reboot", "prod"]
    assert answer.get("notes") is None


def test_tags_can_not_be_replaced_and_added_at_once(cli, boot_job):
    assert cli("job", "edit", "j", "--tag", "a", "--add-tag", "b") == EXIT_USAGE
    assert "--tag replaces your tags" in cli.err


def test_replacing_the_tags_keeps_the_run_at_boot(cli, boot_job):
    assert cli("job", "edit", "j", "--tag", "prod", "--json") == EXIT_OK
    assert json.loads(cli.out)["data"]["tags"] == ["prod", "@reboot"]


def test_removing_the_reboot_tag_warns(cli, boot_job):
    assert cli("job", "edit", "j", "--remove-tag", "@reboot") == EXIT_OK
    assert "no longer runs when its machine starts" in cli.err


@pytest.mark.parametrize(("status", "times"), [(429, 1), (503, 0)])
def test_a_retry_gives_the_advice_about_429_once(cli, monkeypatch, status, times):
    monkeypatch.setattr(undone_work, "PAGE", 2)
    monkeypatch.setattr("everbell.cli.work.failed.confirm", lambda *_, **__: None)
    cli("job", "create", "hook", "--http", "http://example.com/")
    with Interfaces(cli, ()) as interfaces:
        for data in range(3):
            interfaces.api("POST", "/jobs/hook/runs", {"data": data})
        fail_queued_runs(interfaces, code=status)
        page = interfaces.open("failed/retry")

    assert cli("failed", "retry") == EXIT_OK

    assert cli.err.count("callbacks.rates") == times
    assert page.text.count("callbacks.rates") == times


def test_the_advice_of_a_refused_retry_makes_room_for_another(cli, failed_runs):
    run_id = failed_runs[0].id
    cli("run", "retry", run_id)
    assert cli("run", "retry", run_id) != EXIT_OK
    advice = cli.err.split("`")[1].removeprefix("everbell ")

    assert cli(*advice.split()) == EXIT_OK

    assert cli("run", "retry", run_id) == EXIT_OK


@pytest.mark.usefixtures("failed_runs")
def test_open_work_is_listed_without_a_date_of_expiry(cli):
    cli("failed", "list", "--json")
    assert {work["expires_at"][:4] for work in json.loads(cli.out)["data"]} == {"9999"}

    cli("failed", "list")
    assert "9999-" not in cli.out
