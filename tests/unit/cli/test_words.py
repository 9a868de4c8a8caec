"""What people type who know other programs, and hints that are true."""

import json
import re
import sys
from pathlib import Path

import pytest

from everbell.cli.main import run as run_cli
from everbell.cli.server.demo import _show_demo


@pytest.fixture
def cli(cli):
    assert cli("job", "create", "backup", "--every", "1h", "--", "true") == 0
    return cli


@pytest.mark.parametrize(
    ("words", "out"),
    [
        (["job", "show", "backup"], "backup"),
        (["job", "ls"], "backup"),
        (["ps"], "nodes "),
        (["show", "job", "backup"], "backup"),
        (["job", "update", "backup", "--every", "2h"], "changed"),
        (["help"], "Other commands:"),
        (["help", "job", "create"], "Usage: everbell job create"),
        (["job", "help", "rm"], "Usage: everbell job"),
    ],
)
def test_other_words_for_the_same(cli, words, out):
    assert cli(*words) == 0
    assert out in cli.out


def test_rm(cli):
    assert cli("rm", "job", "backup", "--yes") == 0
    assert cli("job", "list", "-q") == 0
    assert cli.out == ""
    assert cli("credential", "rm", "first admin", "--yes") == 0


def test_logs_of_a_job(cli):
    for words in (["logs", "backup"], ["job", "logs", "backup"]):
        assert cli(*words) == 5
        assert "has no runs yet" in cli.err


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        (["job", "stop", "backup"], "everbell job disable"),
        (["job", "pause", "backup"], "everbell hold job"),
        (["job", "edti", "backup"], "did you mean `everbell job edit`?"),
        (["job", "add", "x", "*/5 * * * *", "--", "true"], "--schedule '*/5 * * * *'"),
        (["job", "create", "x", "--sched", "@daily", "--", "true"], "`--schedule`?"),
        (["job", "frobnicate"], "see `everbell job --help`"),
        (["help", "jbo"], "did you mean `everbell job`?"),
        (["job", "create", "x", "--every", "1h", "--", "date | xz"], "pipefail -c 'date | xz'"),
        (["job", "create", "x", "--cron", "0", "2", "a", "--", "true"], '--cron "0 2 * * *"'),
        (["job", "create", "x", "--every", "1h", "sh", "-c", "date"], "-- sh ..."),
        (["job", "create", "x", "--every", "1h", "--", "./a | xz"], "pipefail -c './a | xz'"),
        (["job", "create", "x", "--retry", "3", "--every", "1h", "--", "true"], "`--retries`?"),
        (["job", "create", "x", "--http", "example.com/x"], "write it like https://"),
        (["job", "edit", "backup", "--header", "a:b"], "kind"),
        (["job", "edit", "backup", "other", "--timeout", "5m"], "one job at a time"),
    ],
)
def test_hints_say_what_works(cli, words, hint):
    assert cli(*words) == 2
    assert hint in cli.err, cli.err


def test_the_check_of_the_settings_says_that_no_node_starts(cli):
    labels = ["--set", "containers.labels=true", "--set", "containers.socket=/run/none.sock"]
    assert cli("config", "check", *labels) == 0
    assert "containers.labels needs node.host" in cli.err


def test_jobs_are_listed_by_tag(cli):
    assert cli("job", "create", "x", "--tag", "shop", "--every", "1h", "--", "true") == 0
    assert cli("job", "list", "--tag", "shop", "-o", "name") == 0
    assert cli.out == "x\n"


def test_the_demo_lists_commands_that_can_be_found(capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", "/nowhere")
    _show_demo(tmp_path, "http://127.0.0.1:9091", 3, "link")
    assert f'export PATH="{Path(sys.executable).parent}:$PATH"' in capsys.readouterr().err


def test_fields_are_named_as_people_write_them(cli):
    assert cli("job", "create", "x", "--every", "1h", "--tz", "Berlin", "--", "true") == 2
    assert cli.err.splitlines() == [
        "error: timezone: unknown time zone 'Berlin'",
        "hint: did you mean Europe/Berlin?",
    ]
    Path("jobs.yaml").write_text("jobs:\n- {name: a, retries: 3, action: {kind: http, url: x}}\n")
    assert cli("apply", "-f", "jobs.yaml") == 2
    assert "job `a`: retries is unknown" in cli.err
    assert "did you mean 'retry'?" in cli.err


def test_a_program_that_only_the_node_has_is_accepted(cli):
    """The PATH of this shell is not that of the service."""
    assert cli("job", "create", "x", "--every", "1h", "--", "no-such-program") == 0
    assert "`no-such-program` is not in this shell's PATH" in cli.err
    assert cli("job", "create", "y", "--", "/no/such/program") == 0
    assert "`/no/such/program` is not an executable file here" in cli.err


def test_parts_of_an_action_are_changed_alone(cli):
    assert cli("job", "edit", "backup", "--env", "A=1", "--json") == 0
    action = json.loads(cli.out)["data"]["action"]
    assert action["argv"] == ["true"]
    assert action["env"] == {"A": "1"}


def test_an_unexpected_error_shows_no_trace(cli, monkeypatch):
    def broken(*_):
        raise KeyError("data")

    monkeypatch.setattr("everbell.cli.jobs.details.print_record", broken)
    assert cli("job", "get", "backup") == 1
    assert cli.err.startswith("error: KeyError: 'data'\n")
    report = Path(re.search(r"\S+everbell-error-\S+", cli.err)[0])
    assert "Traceback" in report.read_text()
    report.unlink()


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("import no_such_thing\n", "ModuleNotFoundError: No module named 'no_such_thing'"),
        ("\n1 / 0\n", "ZeroDivisionError"),
        ("def (:\n", "SyntaxError"),
    ],
)
def test_a_program_that_can_not_be_imported(cli, monkeypatch, text, message):
    Path("broken_program.py").write_text(text)
    monkeypatch.syspath_prepend(str(Path().absolute()))
    assert cli("start", "--app", "broken_program:app") == 2
    assert message in cli.err
    assert "hint: see broken_program.py, line" in cli.err


def test_a_refused_declaration_names_the_line_of_the_program(cli, monkeypatch):
    text = "import everbell\napp = everbell.Everbell('shop')\napp.job('61 * * * *')(lambda: 0)\n"
    Path("refused_program.py").write_text(text)
    monkeypatch.syspath_prepend(str(Path().absolute()))

    assert cli("start", "--app", "refused_program:app") == 2

    assert "hint: see refused_program.py, line 3" in cli.err


def test_an_interrupted_wait_says_that_the_run_continues(cli, monkeypatch):
    def interrupted(*_, **__):
        raise KeyboardInterrupt

    monkeypatch.setattr("everbell.cli.api.Api.follow", interrupted)
    assert run_cli(["job", "run", "backup", "--wait"]) == 130
    message = cli.capsys.readouterr().err
    assert re.search(r"run (\S+) continues; `everbell run cancel \1` ends it", message)


def test_a_new_hold_takes_one_line_on_a_terminal(cli, monkeypatch):
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    assert cli("hold", "job", "backup", "--until", "2h", "--then", "once") == 0
    [line] = cli.out.splitlines()
    assert line.startswith("hold 1 pauses job `backup` until ")
    assert line.endswith("; missed runs: once")
