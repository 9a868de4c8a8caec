"""Jobs that run elsewhere, on the command line."""

import json
import os
from unittest.mock import Mock

import pytest

from everbell.cli.urls import ping, ping_command
from support.processes import program


def test_a_job_that_runs_elsewhere_shows_how_to_report(bare_cli):
    assert bare_cli("init") == 0
    assert (
        bare_cli("job", "create", "backup", "--cron", "0 2 * * *", "--external", "--grace", "2h")
        == 0
    )
    command = bare_cli.err.splitlines()[-1].partition("curl ")[2]
    assert "/ping/1-" in command
    assert bare_cli("job", "get", "backup") == 0
    assert "runs elsewhere, and reports within 2h\n" in bare_cli.out
    assert command in bare_cli.out
    assert bare_cli("job", "edit", "backup", "--new-ping-url", "--grace", "30m") == 0
    assert "/ping/1-" in bare_cli.err
    assert command not in bare_cli.err
    assert bare_cli("job", "disable", "backup") == 0
    assert bare_cli.err == ""
    assert bare_cli("job", "get", "backup", "--json") == 0
    action = json.loads(bare_cli.out)["data"]["action"]
    assert action == {"kind": "external", "grace": 1800.0, "url_number": 2}


def test_only_jobs_that_run_elsewhere_have_a_ping_url(bare_cli):
    assert bare_cli("init") == 0
    assert bare_cli("job", "create", "local", "--", "true") == 0
    assert bare_cli("job", "edit", "local", "--new-ping-url") == 2
    assert bare_cli("ping", "local") == 2
    assert "does not run elsewhere" in bare_cli.err
    assert bare_cli("ping", "local", "--fail", "--", "true") == 2


@pytest.mark.parametrize("target", ["typo", "http://[", "http://a:b/", "ftp://a/ping/1"])
def test_a_command_runs_even_if_it_can_not_be_reported(cli, tmp_path, target):
    done = program.run(["ping", target, "--", "sh", "-c", "echo ran; exit 9"], tmp_path)
    assert done.returncode == 9
    assert done.stdout == "ran\n"
    assert target in done.stderr
    assert "Traceback" not in done.stderr


def test_a_command_ends_even_if_its_output_can_not_be_written(monkeypatch):
    monkeypatch.setattr(ping_command.signal, "signal", Mock())
    full = Mock(**{"buffer.write.side_effect": OSError("no space left")})
    monkeypatch.setattr(ping_command, "sys", Mock(stdout=full))
    code, text = ping_command.execute(("seq", "100000"))
    assert code == 0
    assert text[-7:] == b"100000\n"


@pytest.mark.parametrize("end", ["?create=1", "/?create=1&rid=old#top"])
def test_the_event_goes_into_the_path_of_a_url_with_a_query(end):
    found = ping._with_event(f"http://h/ping/t{end}", "3", "a")
    assert found == "http://h/ping/t/3?create=1&rid=a"


def test_a_command_is_reported_without_waiting_for_its_background_programs(monkeypatch, tmp_path):
    monkeypatch.setattr(ping_command.signal, "signal", Mock())
    monkeypatch.setattr(ping_command, "FILTERS_S", 0.01)
    os.mkfifo(gate := tmp_path / "gate")
    line = f"(read word < {gate}; echo later && echo alive > {gate}) & echo done"
    assert ping_command.execute(("sh", "-c", line)) == (0, b"done\n")
    gate.write_text("go\n")
    assert gate.read_text() == "alive\n"


def test_a_revoked_ping_url_stays_revoked(cli, tmp_path):
    def applied(action):
        job = {"name": "backup", "schedule": "@daily", "action": action}
        (tmp_path / "jobs.json").write_text(json.dumps([job]))
        assert cli("apply", "-f", "jobs.json") == 0, cli.err
        return cli.out

    def url():
        assert cli("job", "get", "backup", "--json") == 0
        return json.loads(cli.out)["data"]["ping_url"]

    applied({"kind": "external"})
    revoked = url()
    assert cli("job", "edit", "backup", "--new-ping-url") == 0
    current = url()
    assert "1 unchanged" in applied({"kind": "external"})
    applied({"kind": "external", "url_number": 1, "grace": 60})
    assert url() == current
    assert current != revoked
    applied({"kind": "command", "argv": ["true"]})
    applied({"kind": "external"})
    assert url() != revoked


@pytest.mark.parametrize("end", ["", "/", "/api/v1"])
def test_a_token_is_sent_to_the_server_however_that_is_written(bare_cli, monkeypatch, end):
    send = Mock(return_value=None)
    monkeypatch.setattr(ping, "_send", send)
    token = "1-" + "a" * 32
    assert bare_cli("ping", token, "--server", f"127.0.0.1:1{end}") == 0
    send.assert_called_once_with(f"http://127.0.0.1:1/ping/{token}", b"")


def test_a_grace_of_zero_is_not_replaced_by_the_default(cli):
    assert cli("job", "create", "backup", "--external", "--grace", "0") == 2
    assert "grace" in cli.err
