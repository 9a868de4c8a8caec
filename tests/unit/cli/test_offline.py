import csv
import io
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from everbell import __version__
from everbell.cli.main import COMMANDS
from everbell.cli.main import cli as root


def test_help_lists_every_visible_command_and_no_verb(bare_cli):
    assert bare_cli("--help") == 0
    for name, (_, about) in COMMANDS.items():
        assert (f"\n  {name} " in bare_cli.out) == bool(about), name


def test_help_loads_nothing_heavy():
    code = (
        "import sys; from everbell.cli.main import run; run(['--help']); "
        "heavy = {'msgspec', 'yaml', 'starlette', 'uvicorn', 'aiohttp', 'apsw', 'asyncio', "
        "'http.client', 'everbell.config.schema', 'everbell.domain.job'} & set(sys.modules); "
        "print(sorted(heavy), len([m for m in sys.modules if m.startswith('everbell')]), "
        "file=sys.stderr)"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=20
    )
    heavy, _, count = done.stderr.strip().rpartition(" ")
    assert heavy == "[]"
    assert int(count) <= 9


def test_the_job_commands_load_no_schedules_before_they_need_them():
    code = "import sys, everbell.cli.jobs.job; print('everbell.domain.schedule' in sys.modules)"

    printed = subprocess.check_output([sys.executable, "-c", code], text=True)

    assert printed == "False\n"


def _all_commands(group, ctx, path=()):
    import click

    for name in group.list_commands(ctx):
        command = group.get_command(ctx, name)
        yield (*path, name), command
        if isinstance(command, click.Group):
            yield from _all_commands(command, ctx, (*path, name))


def test_every_command_has_help_and_takes_config_in_three_spellings(bare_cli):
    import click

    found = dict(_all_commands(root, click.Context(root)))
    assert len(found) > 50
    for path, command in found.items():
        assert command.help, path
        spellings = {spelling for param in command.params for spelling in param.opts}
        assert {"-c", "--config", "-config", "--json", "-o", "--server"} <= spellings, path
        assert bare_cli(*path, "--help") == 0, path


@pytest.mark.parametrize(
    ("args", "error", "hint"),
    [
        (["strat"], "no command `everbell strat`", "did you mean `everbell start`?"),
        (["job", "lst"], "no command `everbell job lst`", "did you mean `everbell job list`?"),
        (["zzzzzz"], "no command `everbell zzzzzz`", "see `everbell --help`"),
        (["jbo", "list"], "no command `everbell jbo`", "did you mean `everbell job`?"),
        (["job", "skip", "x"], "no command `everbell job skip`", "`everbell job skip-next`?"),
        # A different word is not a typo: these suggested `job delete`, `restore` and `delete`.
        (["job", "execute", "x"], "no command `everbell job execute`", "`everbell job run NAME`"),
        (
            ["release", "1"],
            "no command `everbell release`",
            "`everbell hold release NAME`",
        ),
        (["retry", "x"], "no command `everbell retry`", "`everbell run retry ID`"),
        (["execute", "x"], "no command `everbell execute`", "see `everbell --help`"),
        (["config", "show", "--orign"], "'--orign'", "did you mean `--origin`?"),
        (["backfill", "x"], "missing option '--from'", "everbell backfill"),
        (["config", "show", "--set", "x"], "--set needs KEY=VALUE", "server.port=9000"),
        (["config", "show", "--set", "server.prt=1"], "server.prt", "did you mean `server.port`?"),
        (["-config", "nope.toml", "config", "show"], "nope.toml doesn't exist", "config init"),
        (["schedule", "next", "@daily", "--after", "x"], "`x` is not a time", "examples"),
        (["credential", "init"], "--username, --password, --secret-key missing", "--generate"),
        (["job", "create", "x"], "has nothing to run", "--http"),
        (
            ["job", "create", "x", "--every", "1s", "--cron", "x"],
            "can't be combined",
            "use one",
        ),
        (
            ["job", "create", "x", "--http", "u", "--", "true"],
            "can't be combined",
            "use one",
        ),
        (["job", "create", "x", "--data", "{", "--", "true"], "not JSON", "double quotes"),
        (["job", "create", "x", "--script", "no.sh"], "can't read no.sh", "stdin"),
        (["job", "create", "x", "--env", "A=1"], "--env needs something to run", "COMMAND"),
        (
            ["job", "create", "x", "--timeout", "soon", "--", "true"],
            "not a duration",
            "job create --help",
        ),
        (["job", "edit", "x"], "nothing to change", "job edit"),
        (["run", "logs"], "which run?", "--job"),
        (["job", "list"], "neither a configuration nor a database", "everbell init"),
        (["start"], "no secrets in", "everbell init"),
        (["start", "--PGPORT", "many"], "--PGPORT is not a port: `many`", "up to 65535"),
        (["start", "--port=x"], "`x` is not a whole number from 0 to 65535", "start --help"),
        (["run", "list", "--limit", "0"], "`0` is not a whole number of at least 1", "--help"),
        (["start", "--server", "http://x"], "not on a --server", "--host"),
        (
            ["--server", "ftp://x", "job", "list"],
            "is not a server address",
            "http://127.0.0.1:9091",
        ),
        (
            ["--server", "http://x:y", "job", "list"],
            "is not a server address",
            "http://127.0.0.1:9091",
        ),
    ],
)
def test_usage_errors_say_what_and_what_next(bare_cli, args, error, hint):
    assert bare_cli(*args) == 2
    first, *rest = bare_cli.err.splitlines()
    assert first.startswith("error: ")
    assert error in first
    assert any(line.startswith("hint: ") and hint in line for line in rest)
    assert bare_cli.out == ""


def test_a_variable_without_a_value_is_a_usage_error(bare_cli):
    assert bare_cli("job", "create", "x", "--env", "A", "--", "true") == 2

    assert bare_cli.err == "error: --env needs NAME=VALUE, not `A`\n"
    assert bare_cli.out == ""


def test_no_server_is_exit_code_7(bare_cli):
    assert bare_cli("job", "list", "--server", "http://127.0.0.1:1") == 7
    assert bare_cli.err.startswith("error: can't reach the server at http://127.0.0.1:1 (")
    assert "hint: start it with `everbell start`" in bare_cli.err


def test_version(bare_cli):
    assert bare_cli("version") == 0
    assert bare_cli.out.startswith(f"everbell {__version__}\n")
    assert bare_cli("--version") == 0
    assert bare_cli.out == f"everbell {__version__}\n"
    assert bare_cli("version", "--json") == 0
    assert json.loads(bare_cli.out)["data"]["version"] == __version__


def test_config_init_twice_destroys_nothing(bare_cli):
    Path("everbell.db").write_bytes(b"precious")
    assert bare_cli("config", "init") == 0
    Path("everbell.toml").write_text("[server]\nport = 1234\n")
    assert bare_cli("config", "init") == 0
    assert "nothing was changed" in bare_cli.err
    assert Path("everbell.toml").read_text() == "[server]\nport = 1234\n"
    assert Path("everbell.db").read_bytes() == b"precious"
    assert bare_cli("config", "init", "--force") == 0
    assert Path("everbell.toml.bak").read_text() == "[server]\nport = 1234\n"


def test_config_init_leaves_a_scheduler0_file_alone(bare_cli):
    Path("config.yml").write_text("Port: 9191\nBootstrap: true\n")
    assert bare_cli("config", "init") == 0
    assert sorted(item.name for item in Path().iterdir()) == ["config.yml"]
    assert bare_cli("config", "show", "--origin") == 0
    assert "server.port = 9191  # config.yml:1" in bare_cli.out
    assert (
        "note: config.yml:2: `Bootstrap` has no effect: the nodes form the cluster" in bare_cli.err
    )


@pytest.mark.parametrize("name", ["own.toml", "config.yml"])
def test_config_init_writes_the_file_that_was_named(bare_cli, name):
    assert bare_cli("config", "init", "-config", name) == 0
    assert [item.name for item in Path().iterdir()] == [name]
    assert bare_cli("-config", name, "config", "show") == 0
    Path(name).write_text("# mine\n")
    assert bare_cli("config", "init", "-config", name) == 0
    assert Path(name).read_text() == "# mine\n"
    assert bare_cli("config", "init", "-config", "own.ini") == 2


def test_config_show_check_path_schema(bare_cli):
    assert bare_cli("config", "path") == 5
    bare_cli("config", "init", "--format", "yaml")
    assert bare_cli("config", "path") == 0
    assert bare_cli.out == f"{Path('everbell.yml').absolute()}\n"
    assert bare_cli("config", "check") == 0
    assert "secrets: none yet" in bare_cli.out
    assert bare_cli("config", "show", "--json", "--set", "server.port=9") == 0
    rows = {row["name"]: row for row in json.loads(bare_cli.out)["data"]}
    assert rows["server.port"]["value"] == 9
    assert rows["server.port"]["origin"] == "flag"
    assert bare_cli("config", "schema") == 0
    assert "$defs" in json.loads(bare_cli.out)
    Path("everbell.yml").write_text("servr: {}\n")
    assert bare_cli("config", "check") == 2
    assert bare_cli.err.startswith("error: everbell.yml:1: unknown key `servr`\nhint: did you mean")


def test_credential_init(bare_cli):
    assert bare_cli("credential", "init", "--generate") == 0
    first = Path(".everbell").read_text()
    assert os.stat(".everbell").st_mode & 0o777 == 0o600
    assert bare_cli("credential", "init", "--generate") == 0
    assert "nothing was changed" in bare_cli.err
    assert (
        bare_cli(
            "credential", "init", "--secret-key", "k" * 20, "--username", "u", "--password", "p"
        )
        == 6
    )
    assert Path(".everbell").read_text() == first
    given = ["--secret-key", "k" * 20, "--username", "u", "--password", "p", "--force"]
    assert bare_cli("credential", "init", *given) == 0
    assert json.loads(Path(".everbell").read_text())["secret_key"] == "k" * 20


def test_a_short_secret_key_is_refused(bare_cli):
    assert bare_cli("credential", "init", "--generate", "--secret-key", "short") == 2
    assert not Path(".everbell").exists()


def test_schedule_explain_marks_the_clock_change(bare_cli):
    args = ["--tz", "Europe/Berlin", "--after", "2026-03-28T12:00:00+01:00", "-n", "2"]
    assert bare_cli("schedule", "explain", "0 2 * * *", *args) == 0
    assert "2026-03-29 03:00:00 CEST" in bare_cli.out
    assert "02:00 doesn't exist that day: runs right after the gap" in bare_cli.out
    assert "clocks go forward 1 h at 2026-03-29 03:00:00 CEST: 02:00 doesn't exist" in bare_cli.out
    assert bare_cli.err == ""
    assert bare_cli("schedule", "next", "0 2 * * *", *args, "--json") == 0
    rows = json.loads(bare_cli.out)["data"]
    assert [row["utc"] for row in rows] == ["2026-03-29T01:00:00Z", "2026-03-30T00:00:00Z"]


def test_schedule_explain_takes_all_that_decides_slots(bare_cli):
    args = ["--tz", "Europe/Berlin", "--after", "2026-03-28T12:00:00+01:00", "-n", "2", "--json"]
    rules = ["--dst-gap", "skip", "--exclude", "2026-03-30", "--end-at", "2026-03-31T12:00:00Z"]
    assert bare_cli("schedule", "explain", "0 2 * * *", *args, *rules) == 0
    preview = json.loads(bare_cli.out)["data"]
    assert [row["at"][:10] for row in preview["next"]] == ["2026-03-31"]
    assert [row["at"][:10] for row in preview["excluded"]] == ["2026-03-30"]
    assert [row["after"] - row["before"] for row in preview["clock_changes"]] == [3600, -3600]
    args[-1:] = ["--dst-overlap", "both", "--after", "2026-10-24T12:00:00Z"]
    assert bare_cli("schedule", "explain", "30 2 * * *", *args) == 0
    assert "the first 02:30 of two" in bare_cli.out
    assert "the second 02:30 of two" in bare_cli.out
    week = ["--week-start", "sunday", "--after", "2026-01-01", "-n", "1", "--json"]
    assert bare_cli("schedule", "next", "weekly", *week) == 0
    assert json.loads(bare_cli.out)["data"][0]["utc"] == "2026-01-04T00:00:00Z"
    assert bare_cli("schedule", "check", "@daily", "--exclude", "--02-30") == 2
    assert bare_cli.err.splitlines()[1:3] == ["  --02-30", "    ^"]


def test_schedule_check(bare_cli):
    assert bare_cli("schedule", "check", "*/5 * * * *") == 0
    assert bare_cli.out == "ok\n"
    assert bare_cli("schedule", "check", "61 * * * *") == 2
    lines = bare_cli.err.splitlines()
    assert lines[0].startswith("error: ")
    assert lines[1:3] == ["  61 * * * *", "  ^"]
    assert lines[3].startswith("hint: ")
    assert bare_cli("schedule", "check", "@daily", "--tz", "Mars/Base") == 2


def test_output_forms(bare_cli):
    args = ("schedule", "next", "@daily", "-n", "2", "--after", "2026-01-01T00:00:00Z")
    bare_cli(*args)
    assert bare_cli.out.splitlines()[0].split("\t") == ["at", "utc", "in", "note"]
    bare_cli(*args, "-o", "csv")
    assert next(csv.reader(io.StringIO(bare_cli.out))) == ["at", "utc", "in", "note"]
    bare_cli(*args, "-o", "jsonl")
    assert [json.loads(line)["utc"] for line in bare_cli.out.splitlines()] == [
        "2026-01-02T00:00:00Z",
        "2026-01-03T00:00:00Z",
    ]
    bare_cli(*args, "-o", "yaml")
    assert "utc: '2026-01-02T00:00:00Z'" in bare_cli.out
