"""Commands that need no database: help, usage errors, configuration, secrets and schedules.

`bare_cli(...)` runs a command in an empty directory. It returns the exit code, and keeps the output
in `.out` and `.err`. In Berlin, clocks go forward on 2026-03-29, and back on 2026-10-25.
"""

import csv
import io
import json
import subprocess
import sys
from pathlib import Path

import click
import pytest

from everbell import __version__
from everbell.cli.main import COMMANDS
from everbell.cli.main import cli as root
from everbell.cli.messages import EXIT_CONFLICT, EXIT_NOT_FOUND, EXIT_UNREACHABLE, EXIT_USAGE

SECRETS_FILE = Path(".everbell")
OWN_SECRETS = ("--secret-key", "k" * 20, "--username", "u", "--password", "p")
BERLIN_IN_SPRING = ("--tz", "Europe/Berlin", "--after", "2026-03-28T12:00:00+01:00", "-n", "2")
BERLIN_IN_AUTUMN = ("--tz", "Europe/Berlin", "--after", "2026-10-24T12:00:00Z", "-n", "2")
NEXT_TWO_DAYS = ("schedule", "next", "@daily", "-n", "2", "--after", "2026-01-01T00:00:00Z")


def data(cli, *words):
    """Run a command with --json, check that it succeeds, and return its data."""
    assert cli(*words, "--json") == 0
    return json.loads(cli.out)["data"]


def file_names():
    return [item.name for item in Path().iterdir()]


def test_help_lists_exactly_the_commands_that_have_a_summary(bare_cli):
    assert bare_cli("--help") == 0

    listed = {name for name in COMMANDS if f"\n  {name} " in bare_cli.out}
    with_summary = {name for name, (_, summary) in COMMANDS.items() if summary}
    assert listed == with_summary


def test_help_loads_nothing_heavy():
    code = (
        "import sys; from everbell.cli.main import run; run(['--help']); "
        "heavy = {'msgspec', 'yaml', 'starlette', 'uvicorn', 'aiohttp', 'apsw', 'asyncio', "
        "'http.client', 'everbell.config.schema', 'everbell.domain.record'} & set(sys.modules); "
        "print(sorted(heavy), len([m for m in sys.modules if m.startswith('everbell')]), "
        "file=sys.stderr)"
    )

    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=20
    )

    heavy_modules, _, own_module_count = done.stderr.strip().rpartition(" ")
    assert heavy_modules == "[]"
    assert int(own_module_count) <= 13


def test_the_job_commands_load_no_schedules_before_they_need_them():
    code = "import sys, everbell.cli.jobs.job; print('everbell.domain.schedule' in sys.modules)"

    printed = subprocess.check_output([sys.executable, "-c", code], text=True)

    assert printed == "False\n"


def all_commands(group, ctx, path=()):
    for name in group.list_commands(ctx):
        command = group.get_command(ctx, name)
        yield (*path, name), command
        if isinstance(command, click.Group):
            yield from all_commands(command, ctx, (*path, name))


def test_every_command_has_help_and_takes_config_in_three_spellings(bare_cli):
    found = dict(all_commands(root, click.Context(root)))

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
        # A different word is not a typo, so it gets no similar command, such as `job delete`.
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
        (["job", "create", "x", "--env", "A=1"], "has nothing to run", "a command after"),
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
    assert bare_cli(*args) == EXIT_USAGE

    first, *rest = bare_cli.err.splitlines()
    assert first.startswith("error: ")
    assert error in first
    assert any(line.startswith("hint: ") and hint in line for line in rest)
    assert bare_cli.out == ""


def test_a_variable_without_a_value_is_a_usage_error(bare_cli):
    assert bare_cli("job", "create", "x", "--env", "A", "--", "true") == EXIT_USAGE

    assert bare_cli.err == "error: --env needs NAME=VALUE, not `A`\n"
    assert bare_cli.out == ""


def test_an_unreachable_server_is_reported_with_the_advice_to_start_it(bare_cli):
    assert bare_cli("job", "list", "--server", "http://127.0.0.1:1") == EXIT_UNREACHABLE

    assert bare_cli.err.startswith("error: can't reach the server at http://127.0.0.1:1 (")
    assert "hint: start it with `everbell start`" in bare_cli.err


def test_the_command_the_option_and_json_show_the_same_version(bare_cli):
    assert bare_cli("version") == 0
    assert bare_cli.out.startswith(f"everbell {__version__}\n")

    assert bare_cli("--version") == 0
    assert bare_cli.out == f"everbell {__version__}\n"

    assert data(bare_cli, "version")["version"] == __version__


# --- configuration --------------------------------------------------------------------------------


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


def test_config_init_leaves_a_scheduler0_file_alone_and_config_show_reads_it(bare_cli):
    Path("config.yml").write_text("Port: 9191\nBootstrap: true\n")

    assert bare_cli("config", "init") == 0
    assert file_names() == ["config.yml"]

    assert bare_cli("config", "show", "--origin") == 0
    assert "server.port = 9191  # config.yml:1" in bare_cli.out
    note = "note: config.yml:2: `Bootstrap` has no effect: the nodes form the cluster"
    assert note in bare_cli.err


@pytest.mark.parametrize("name", ["own.toml", "config.yml"])
def test_config_init_writes_the_named_file_unless_it_exists(bare_cli, name):
    assert bare_cli("config", "init", "-config", name) == 0
    assert file_names() == [name]
    assert bare_cli("-config", name, "config", "show") == 0

    Path(name).write_text("# mine\n")
    assert bare_cli("config", "init", "-config", name) == 0
    assert Path(name).read_text() == "# mine\n"


def test_config_init_refuses_an_ini_file(bare_cli):
    assert bare_cli("config", "init", "-config", "own.ini") == EXIT_USAGE


def test_config_path_finds_nothing_in_an_empty_directory(bare_cli):
    assert bare_cli("config", "path") == EXIT_NOT_FOUND


@pytest.fixture
def yaml_config(bare_cli):
    bare_cli("config", "init", "--format", "yaml")
    return Path("everbell.yml")


def test_config_path_prints_the_absolute_path(bare_cli, yaml_config):
    assert bare_cli("config", "path") == 0
    assert bare_cli.out == f"{yaml_config.absolute()}\n"


def test_config_check_accepts_a_new_file_without_secrets(bare_cli, yaml_config):
    assert bare_cli("config", "check") == 0
    assert "secrets: none yet" in bare_cli.out


def test_config_check_names_the_line_of_an_unknown_key(bare_cli, yaml_config):
    yaml_config.write_text("servr: {}\n")

    assert bare_cli("config", "check") == EXIT_USAGE
    assert bare_cli.err.startswith("error: everbell.yml:1: unknown key `servr`\nhint: did you mean")


def test_config_show_names_a_flag_as_the_origin_of_its_value(bare_cli, yaml_config):
    settings = data(bare_cli, "config", "show", "--set", "server.port=9")

    [port] = [setting for setting in settings if setting["name"] == "server.port"]
    assert port["value"] == 9
    assert port["origin"] == "flag"


def test_config_schema_prints_a_json_schema(bare_cli, yaml_config):
    assert bare_cli("config", "schema") == 0
    assert "$defs" in json.loads(bare_cli.out)


# --- secrets --------------------------------------------------------------------------------------


@pytest.fixture
def generated_secrets(bare_cli):
    """The text of a newly generated secrets file."""
    assert bare_cli("credential", "init", "--generate") == 0
    return SECRETS_FILE.read_text()


def test_only_the_owner_can_read_generated_secrets(generated_secrets):
    assert SECRETS_FILE.stat().st_mode & 0o777 == 0o600


def test_generating_secrets_again_changes_nothing(bare_cli, generated_secrets):
    assert bare_cli("credential", "init", "--generate") == 0

    assert "nothing was changed" in bare_cli.err
    assert SECRETS_FILE.read_text() == generated_secrets


def test_given_secrets_replace_the_existing_ones_only_with_force(bare_cli, generated_secrets):
    assert bare_cli("credential", "init", *OWN_SECRETS) == EXIT_CONFLICT
    assert SECRETS_FILE.read_text() == generated_secrets

    assert bare_cli("credential", "init", *OWN_SECRETS, "--force") == 0
    stored = json.loads(SECRETS_FILE.read_text())
    assert stored["secret_key"] == "k" * 20


def test_a_short_secret_key_is_refused(bare_cli):
    assert bare_cli("credential", "init", "--generate", "--secret-key", "short") == EXIT_USAGE
    assert not SECRETS_FILE.exists()


# --- schedules ------------------------------------------------------------------------------------


def test_schedule_explain_marks_the_clock_change(bare_cli):
    assert bare_cli("schedule", "explain", "0 2 * * *", *BERLIN_IN_SPRING) == 0

    assert "2026-03-29 03:00:00 CEST" in bare_cli.out
    assert "02:00 doesn't exist that day: runs right after the gap" in bare_cli.out
    assert "clocks go forward 1 h at 2026-03-29 03:00:00 CEST: 02:00 doesn't exist" in bare_cli.out
    assert bare_cli.err == ""


def test_schedule_next_follows_the_clock_change(bare_cli):
    first, second = data(bare_cli, "schedule", "next", "0 2 * * *", *BERLIN_IN_SPRING)

    assert first["utc"] == "2026-03-29T01:00:00Z"
    assert second["utc"] == "2026-03-30T00:00:00Z"


def test_schedule_explain_applies_the_gap_rule_an_exclusion_and_an_end(bare_cli):
    # The rules remove March 29, March 30, and all days after March 31.
    rules = ("--dst-gap", "skip", "--exclude", "2026-03-30", "--end-at", "2026-03-31T12:00:00Z")

    preview = data(bare_cli, "schedule", "explain", "0 2 * * *", *BERLIN_IN_SPRING, *rules)

    [remaining] = preview["next"]
    [excluded] = preview["excluded"]
    shifts_s = [change["after"] - change["before"] for change in preview["clock_changes"]]
    assert remaining["at"].startswith("2026-03-31")
    assert excluded["at"].startswith("2026-03-30")
    assert shifts_s == [3600, -3600]


def test_schedule_explain_can_show_both_runs_of_a_repeated_hour(bare_cli):
    options = (*BERLIN_IN_AUTUMN, "--dst-overlap", "both")

    assert bare_cli("schedule", "explain", "30 2 * * *", *options) == 0

    assert "the first 02:30 of two" in bare_cli.out
    assert "the second 02:30 of two" in bare_cli.out


def test_a_weekly_schedule_runs_on_the_given_first_day_of_the_week(bare_cli):
    options = ("--week-start", "sunday", "--after", "2026-01-01", "-n", "1")

    [slot] = data(bare_cli, "schedule", "next", "weekly", *options)

    assert slot["utc"] == "2026-01-04T00:00:00Z"  # a Sunday


def test_schedule_check_accepts_a_valid_schedule(bare_cli):
    assert bare_cli("schedule", "check", "*/5 * * * *") == 0
    assert bare_cli.out == "ok\n"


def test_schedule_check_points_at_an_invalid_field(bare_cli):
    assert bare_cli("schedule", "check", "61 * * * *") == EXIT_USAGE

    error, schedule, pointer, hint, *_ = bare_cli.err.splitlines()
    assert error.startswith("error: ")
    assert schedule == "  61 * * * *"
    assert pointer == "  ^"
    assert hint.startswith("hint: ")


def test_schedule_check_points_at_an_invalid_exclusion(bare_cli):
    assert bare_cli("schedule", "check", "@daily", "--exclude", "--02-30") == EXIT_USAGE

    _, exclusion, pointer, *_ = bare_cli.err.splitlines()
    assert exclusion == "  --02-30"
    assert pointer == "    ^"


def test_schedule_check_refuses_an_unknown_time_zone(bare_cli):
    assert bare_cli("schedule", "check", "@daily", "--tz", "Mars/Base") == EXIT_USAGE


def test_tab_separated_output_and_csv_begin_with_the_headings(bare_cli):
    bare_cli(*NEXT_TWO_DAYS)
    first_line, *_ = bare_cli.out.splitlines()
    assert first_line == "at\tutc\tin\tnote"

    bare_cli(*NEXT_TWO_DAYS, "-o", "csv")
    headings, *_ = csv.reader(io.StringIO(bare_cli.out))
    assert headings == ["at", "utc", "in", "note"]


def test_json_lines_and_yaml_have_the_times_in_iso_format(bare_cli):
    bare_cli(*NEXT_TWO_DAYS, "-o", "jsonl")
    times = [json.loads(line)["utc"] for line in bare_cli.out.splitlines()]
    assert times == ["2026-01-02T00:00:00Z", "2026-01-03T00:00:00Z"]

    bare_cli(*NEXT_TWO_DAYS, "-o", "yaml")
    assert "utc: '2026-01-02T00:00:00Z'" in bare_cli.out
