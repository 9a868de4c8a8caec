"""Jobs that run elsewhere, on the command line.

Such an external job reports its runs to a secret ping URL, `/ping/<job id>-<token>`. The command
`everbell ping JOB -- COMMAND` runs a command, and reports its result.
"""

import json
import os
from unittest.mock import Mock

import pytest

from everbell.cli.messages import EXIT_USAGE
from everbell.cli.urls import ping, ping_command
from support.processes import program


def stored_backup(cli):
    assert cli("job", "get", "backup", "--json") == 0
    return json.loads(cli.out)["data"]


def create_external_backup(cli):
    """Create job 1, and return the arguments of the `curl` command that is printed for it."""
    assert cli("job", "create", "backup", "--cron", "0 2 * * *", "--external", "--grace", "2h") == 0
    last_line = cli.err.splitlines()[-1]
    return last_line.partition("curl ")[2]


def test_a_job_that_runs_elsewhere_shows_how_to_report(cli):
    curl_arguments = create_external_backup(cli)
    assert "/ping/1-" in curl_arguments

    assert cli("job", "get", "backup") == 0

    assert "runs elsewhere, and reports within 2h\n" in cli.out
    assert curl_arguments in cli.out


def test_a_new_ping_url_is_printed_once_and_outlasts_a_later_change(cli):
    old_curl_arguments = create_external_backup(cli)

    assert cli("job", "edit", "backup", "--new-ping-url", "--grace", "30m") == 0
    assert "/ping/1-" in cli.err
    assert old_curl_arguments not in cli.err

    assert cli("job", "disable", "backup") == 0
    assert cli.err == ""
    assert stored_backup(cli)["action"] == {"kind": "external", "grace": 1800.0, "url_number": 2}


def test_only_jobs_that_run_elsewhere_have_a_ping_url(cli):
    assert cli("job", "create", "local", "--", "true") == 0

    assert cli("job", "edit", "local", "--new-ping-url") == EXIT_USAGE
    assert cli("ping", "local") == EXIT_USAGE
    assert "does not run elsewhere" in cli.err
    assert cli("ping", "local", "--fail", "--", "true") == EXIT_USAGE


@pytest.mark.parametrize("target", ["typo", "http://[", "http://a:b/", "ftp://a/ping/1"])
def test_a_command_runs_even_if_it_can_not_be_reported(cli, tmp_path, target):
    done = program.run(["ping", target, "--", "sh", "-c", "echo ran; exit 9"], tmp_path)

    assert done.returncode == 9
    assert done.stdout == "ran\n"
    assert target in done.stderr
    assert "Traceback" not in done.stderr


def test_a_command_ends_even_if_its_output_can_not_be_written(monkeypatch):
    monkeypatch.setattr(ping_command.signal, "signal", Mock())  # keep pytest's signal handlers
    full_disk = Mock(**{"buffer.write.side_effect": OSError("no space left")})
    monkeypatch.setattr(ping_command, "sys", Mock(stdout=full_disk))

    code, output = ping_command.execute(("seq", "100000"))  # more output than a pipe holds

    assert code == 0
    assert output.endswith(b"100000\n")


@pytest.mark.parametrize("end", ["?create=1", "/?create=1&rid=old#top"])
def test_the_event_goes_into_the_path_of_a_url_with_a_query(end):
    event, run_id = "3", "a"

    url = ping._with_event(f"http://h/ping/t{end}", event, run_id)

    assert url == "http://h/ping/t/3?create=1&rid=a"


def test_a_background_program_neither_delays_the_report_nor_is_killed(monkeypatch, tmp_path):
    monkeypatch.setattr(ping_command.signal, "signal", Mock())  # keep pytest's signal handlers
    monkeypatch.setattr(ping_command, "FILTERS_S", 0.01)  # the wait for output after the exit
    fifo = tmp_path / "gate"
    os.mkfifo(fifo)
    wait_for_the_test = f"read word < {fifo}"
    print_then_answer = f"echo later && echo alive > {fifo}"
    line = f"({wait_for_the_test}; {print_then_answer}) & echo done"

    # The command returns while its background program still waits.
    code, output = ping_command.execute(("sh", "-c", line))
    assert code == 0
    assert output == b"done\n"

    # Let that program continue. It answers only if it can still write to its stdout.
    fifo.write_text("go\n")
    assert fifo.read_text() == "alive\n"


def test_a_revoked_ping_url_stays_revoked(cli, tmp_path):
    def apply_action(action):
        job = {"name": "backup", "schedule": "@daily", "action": action}
        (tmp_path / "jobs.json").write_text(json.dumps([job]))
        assert cli("apply", "-f", "jobs.json") == 0, cli.err

    # A file creates the job, and a user replaces its URL.
    apply_action({"kind": "external"})
    revoked_url = stored_backup(cli)["ping_url"]
    assert cli("job", "edit", "backup", "--new-ping-url") == 0
    new_url = stored_backup(cli)["ping_url"]
    assert new_url != revoked_url

    # The file doesn't bring the old URL back, even if it gives that URL's number.
    apply_action({"kind": "external"})
    assert "1 unchanged" in cli.out
    apply_action({"kind": "external", "url_number": 1, "grace": 60})
    assert stored_backup(cli)["ping_url"] == new_url

    # Nor does a change to another kind of action and back.
    apply_action({"kind": "command", "argv": ["true"]})
    apply_action({"kind": "external"})
    assert stored_backup(cli)["ping_url"] != revoked_url


@pytest.mark.parametrize("end", ["", "/", "/api/v1"])
def test_a_token_is_sent_to_the_server_however_that_is_written(bare_cli, monkeypatch, end):
    send = Mock(return_value=None)
    monkeypatch.setattr(ping, "_send", send)
    token = "1-" + "a" * 32

    assert bare_cli("ping", token, "--server", f"127.0.0.1:1{end}") == 0

    send.assert_called_once_with(f"http://127.0.0.1:1/ping/{token}", b"")


def test_a_grace_of_zero_is_refused_and_not_replaced_by_the_default(cli):
    assert cli("job", "create", "backup", "--external", "--grace", "0") == EXIT_USAGE
    assert "grace" in cli.err
