"""Commands against the real application, in this process, over a database in a directory.

No node is up, so runs stay queued. `cli` works in an initialized directory, and `bare_cli` in an
empty one. Both return the exit code, and keep the output in `.out` and `.err`.
"""

import base64
import json
import subprocess
import sys
from pathlib import Path

import pytest

from everbell.cli.messages import (
    EXIT_CONFLICT,
    EXIT_FAILED,
    EXIT_NOT_FOUND,
    EXIT_PENDING,
    EXIT_RUN_FAILED,
    EXIT_USAGE,
)

SECRETS_FILE = Path(".everbell")
OPTIONS = ("--every", "10s", "-p", "ops", "--timeout", "1.5m", "--retries", "2", "--tag", "t")


def data(cli, *words):
    """Run a command with --json, check that it succeeds, and return its data."""
    assert cli(*words, "--json") == 0
    return json.loads(cli.out)["data"]


def file_names(directory):
    return {item.name for item in Path(directory).iterdir()}


# --- installation, credentials and projects -------------------------------------------------------


def test_init_creates_its_files_and_a_second_init_keeps_the_secrets(bare_cli):
    assert bare_cli("init") == 0
    assert "api_secret" in bare_cli.out
    assert {"everbell.toml", ".everbell", "everbell.db"} <= file_names(".")
    secrets = SECRETS_FILE.read_text()

    assert bare_cli("init") == 0
    assert bare_cli.out == ""
    assert SECRETS_FILE.read_text() == secrets


def test_init_creates_another_installation_in_a_named_directory(cli):
    assert cli("init", "other") == 0

    assert Path("other/everbell.db").exists()
    assert cli("project", "list", "-config", "other/everbell.toml") == 0


def test_init_keeps_to_the_file_that_is_named(bare_cli):
    Path("djinn").mkdir()
    Path("djinn/own.conf").write_text('database { url "sqlite:///own.db" }\n')

    assert bare_cli("init", "-config", "djinn/own.conf") == 0

    assert file_names("djinn") == {"own.conf", ".everbell", "own.db"}


@pytest.fixture
def credential(bare_cli):
    """A credential, created with the commands from Scheduler0's documentation."""
    assert bare_cli("config", "init") == 0
    assert bare_cli("credential", "init", "--generate") == 0
    return data(bare_cli, "create", "credential")


def test_a_credential_shows_its_secret_at_creation_but_not_in_the_list(bare_cli, credential):
    [listed] = data(bare_cli, "list", "credentials")

    assert credential["api_key"]
    assert credential["api_secret"]
    assert listed["api_key"] == credential["api_key"]
    assert "api_secret" not in listed


def test_a_rotated_credential_has_a_new_secret_and_is_revoked_by_its_key(bare_cli, credential):
    rotated = data(bare_cli, "credential", "rotate", str(credential["id"]))
    assert rotated["api_secret"] != credential["api_secret"]

    assert bare_cli("credential", "revoke", credential["api_key"]) == EXIT_USAGE
    assert "add --yes" in bare_cli.err
    assert bare_cli("credential", "revoke", credential["api_key"], "--yes") == 0


def test_the_default_project_is_there_from_the_start(cli):
    assert data(cli, "project", "get", "default")["id"] == 1

    assert cli("project", "secret", "default") == 0
    assert cli.out.startswith("whsec_")


def test_each_project_has_its_own_webhook_secret_of_32_bytes(cli):
    for name in ("shop", "ops"):
        assert cli("project", "create", name) == 0

    assert cli("project", "secret", "shop") == 0
    secret = cli.out.strip()
    decoded = base64.b64decode(secret.removeprefix("whsec_"), validate=True)
    assert len(decoded) == 32
    assert data(cli, "project", "secret", "shop")["webhook_secret"] == secret

    assert cli("project", "secret", "ops") == 0
    assert cli.out.strip() != secret
    assert cli("project", "secret", "opps") == EXIT_NOT_FOUND


def test_new_secrets_need_a_confirmation_and_do_not_open_the_database(cli):
    before = SECRETS_FILE.read_bytes()

    assert cli("credential", "init", "--generate", "--force") == EXIT_USAGE
    assert "can't be opened with new secrets" in cli.err
    assert SECRETS_FILE.read_bytes() == before

    assert cli("credential", "init", "--generate", "--force", "--yes") == 0
    [old] = Path().glob(".everbell.old-*")
    assert f"kept the old secrets as {old.absolute()}" in cli.err
    assert old.read_bytes() == before
    assert old.stat().st_mode & 0o777 == 0o600

    assert cli("job", "list") == EXIT_USAGE
    assert "secret key" in cli.err


def test_a_broken_database_is_reported(cli):
    Path("everbell.db").write_bytes(b"this is not a database" * 1000)

    assert cli("job", "list") in {EXIT_FAILED, EXIT_USAGE}
    assert cli.err.startswith("error: ")


# --- jobs and runs --------------------------------------------------------------------------------


@pytest.fixture
def nightly(cli):
    """The job `nightly` in the project `ops`, as `create job` prints it."""
    assert cli("project", "create", "ops") == 0
    options = (*OPTIONS, "--data", '{"a": 1}', "--json")
    assert cli("create", "job", "nightly", *options, "--", "echo", "-c", "hi") == 0
    return json.loads(cli.out)["data"]


def test_a_new_job_has_the_given_options(nightly):
    assert nightly["action"]["argv"] == ["echo", "-c", "hi"]
    assert nightly["schedule"] == "@every 10s"
    assert nightly["timeout"] == 90
    assert nightly["retry"]["max"] == 2
    assert nightly["data"] == {"a": 1}
    assert nightly["tags"] == ["t"]
    assert nightly["project"] == "ops"


def test_a_second_job_with_the_same_name_is_a_conflict(cli, nightly):
    assert cli("job", "create", "nightly", *OPTIONS, "--", "true") == EXIT_CONFLICT


def test_an_edit_changes_the_schedule_and_keeps_the_data(cli, nightly):
    data(cli, "job", "edit", "nightly", "--cron", "0 2 * * *", "--tz", "Asia/Tokyo")

    job = data(cli, "job", "get", "nightly")
    assert job["schedule"] == "0 2 * * *"
    assert job["timezone"] == "Asia/Tokyo"
    assert job["data"] == {"a": 1}
    slots = data(cli, "job", "next", "nightly", "-n", "3")
    assert len(slots) == 3


def test_a_disabled_job_is_listed_as_such_and_can_be_enabled_and_run(cli, nightly):
    assert cli("job", "disable", "nightly") == 0
    assert cli("jobs", "list", "--disabled", "-o", "name") == 0
    assert cli.out == "nightly\n"

    assert cli("job", "enable", "nightly") == 0
    run = data(cli, "job", "run", "nightly")
    assert run["state"] == "queued"


@pytest.fixture
def run_id(cli, nightly):
    """The id of a manual run of `nightly`."""
    return data(cli, "job", "run", "nightly")["id"]


def test_a_queued_run_is_listed_and_shown(cli, run_id):
    assert cli("run", "list", "--job", "nightly", "--state", "queued", "-o", "name") == 0
    assert cli.out == f"{run_id}\n"

    assert cli("run", "show", run_id) == 0
    assert "queued" in cli.out
    assert cli("run", "logs", run_id) == 0


def test_watch_times_out_on_a_queued_run_and_fails_on_a_cancelled_one(cli, run_id):
    assert cli("run", "watch", run_id, "--timeout", "100ms") == EXIT_PENDING
    assert "is still queued: no node is up" in cli.err

    assert cli("run", "cancel", run_id) == 0
    assert cli("run", "watch", run_id) == EXIT_RUN_FAILED
    assert "cancelled" in cli.err


def test_deleting_an_emptied_project_names_the_key_that_goes_with_it(cli, run_id):
    assert cli("run", "cancel", run_id) == 0
    assert cli("job", "delete", "nightly", "--yes") == 0
    assert cli("credential", "create", "--name", "ci", "--project", "ops") == 0

    assert cli("project", "delete", "ops", "--yes") == 0

    assert "deleted, with key `ci`" in cli.out + cli.err


def test_status_and_run_say_why_a_run_waits(cli):
    assert cli("job", "create", "x", "--run-on", "host=web1", "--", "true") == 0

    assert cli("job", "run", "x") == 0
    run_id = cli.out.split()[1]
    assert cli.out == f"run {run_id} queued: no node is up\n"
    assert cli("status") == 0
    assert f"waiting  1\n  {run_id}  x  no node is up\n" in cli.out

    assert cli("hold", "all", "--reason", "move") == 0
    [waiting] = data(cli, "status")["waiting"]
    assert "on hold" in waiting["why"]


@pytest.fixture
def same_name_in_projects_a_and_b(cli):
    for project in ("a", "b"):
        cli("project", "create", project)
        assert cli("job", "create", "nightly-report", "-p", project, "--", "true") == 0


def test_a_misspelled_job_name_gets_a_suggestion(cli, same_name_in_projects_a_and_b):
    assert cli("job", "get", "nightly-reprot") == EXIT_NOT_FOUND
    assert cli.err.startswith(
        "error: no job `nightly-reprot`\nhint: did you mean `nightly-report`?"
    )


def test_an_ambiguous_job_name_needs_its_project(cli, same_name_in_projects_a_and_b):
    assert cli("job", "get", "nightly-report") == EXIT_USAGE
    assert "--project a or --project b" in cli.err

    assert cli("job", "get", "nightly-report", "--project", "b") == 0
    assert cli("run", "logs", "--job", "nightly-report", "-p", "a") == EXIT_NOT_FOUND
    assert "has no runs yet" in cli.err


def test_a_job_stores_the_text_of_its_script(cli):
    Path("s.sh").write_text("echo from script\n")

    job = data(cli, "job", "create", "s", "--script", "s.sh", "--interpreter", "sh")

    assert job["action"]["text"] == "echo from script\n"


def test_an_import_reads_a_spec_and_a_frequency_as_schedules(cli):
    with_spec = {"name": "one", "spec": "@every 1m", "callback_url": "http://127.0.0.1:9/x"}
    with_frequency = {"name": "two", "frequency": 30, "script": "echo"}
    Path("jobs.json").write_text(json.dumps([with_spec, with_frequency]))

    one, two = data(cli, "job", "import", "jobs.json")

    assert one["schedule"] == "@every 1m"
    assert two["schedule"] == "@every 30s"


def test_an_import_refuses_an_entry_that_is_not_a_job(cli):
    Path("jobs.json").write_text("[1]")

    assert cli("job", "import", "jobs.json") == EXIT_USAGE


def test_an_invalid_job_is_refused_with_the_part_that_is_wrong(cli):
    assert cli("job", "create", "x", "--cron", "61 * * * *", "--", "true") == EXIT_USAGE
    assert cli.err.splitlines()[1:3] == ["  61 * * * *", "  ^"]

    assert cli("job", "create", "x", "--tz", "Mars", "--every", "1m", "--", "true") == EXIT_USAGE
    assert "/timezone" in cli.err or "time zone" in cli.err

    assert cli("job", "create", "x", "--script", __file__, "--interpreter", "perl") == EXIT_USAGE
    assert "perl" in cli.err


def test_an_unknown_run_is_not_found(cli):
    assert cli("run", "show", "1-2") == EXIT_NOT_FOUND


def test_a_misspelled_state_is_refused_with_the_right_spelling(cli):
    assert cli("run", "list", "--state", "faild") == EXIT_USAGE
    assert "failed" in cli.err


# --- holds and output -----------------------------------------------------------------------------


@pytest.fixture
def job_x(cli):
    cli("job", "create", "x", "--every", "1h", "--", "true")


@pytest.fixture
def job_hold(cli, job_x):
    return data(cli, "hold", "job", "x", "--reason", "maintenance")


def test_a_hold_has_its_scope_and_reason(job_hold):
    assert job_hold["scope"] == "job"
    assert job_hold["reason"] == "maintenance"


def test_a_held_job_takes_no_second_hold_but_a_global_one_is_added(cli, job_hold):
    assert cli("hold", "job", "x") == EXIT_CONFLICT
    assert cli("hold", "all") == 0

    holds = data(cli, "hold", "list")
    assert len(holds) == 2


def test_a_release_warns_only_while_a_global_hold_remains(cli, job_hold):
    release_job = ("hold", "release", str(job_hold["id"]), "--missed", "skip")
    assert cli("hold", "all") == 0

    assert cli(*release_job) == 0
    assert "hold 2 still pauses everything; releasing it settles the missed runs" in cli.err

    # The job's hold is gone, and the global one is left.
    assert cli(*release_job) == EXIT_NOT_FOUND
    assert cli("status") == 0
    assert "holds    1" in cli.out

    assert cli("hold", "release", "2", "--missed", "skip") == 0
    assert "still pauses" not in cli.err


def test_a_released_alert_is_not_reported_as_paused_by_a_wider_hold(cli):
    assert cli("alert", "create", "ops", "--to", "https://example.com/hook") == 0
    assert cli("hold", "job", "ops") == 0
    assert cli("hold", "all") == 0

    assert cli("hold", "release", "1", "--missed", "skip") == 0

    assert "still pauses" not in cli.err


def test_the_target_of_a_global_hold_is_all_jobs_in_text_and_0_in_json(cli, job_x):
    assert cli("hold", "all") == 0
    assert "TARGET          all jobs" in cli.out

    assert cli("hold", "list") == 0
    assert "\tall jobs\t" in cli.out

    [hold] = data(cli, "hold", "list")
    assert hold["target_id"] == 0


def test_a_quiet_list_has_only_ids(cli, job_x):
    assert cli("job", "list", "-q") == 0
    assert cli.out == "1\n"


def test_a_wide_list_begins_with_its_headings(cli, job_x):
    assert cli("job", "list", "-o", "wide") == 0
    assert cli.out.startswith("id\tname\t")


def test_no_color_prints_a_table_without_escape_codes_on_a_terminal(cli, monkeypatch):
    monkeypatch.setenv("NO_COLOR", "")
    monkeypatch.setattr(sys, "stdout", sys.stdout)
    monkeypatch.setattr("everbell.cli.output._terminal_width", lambda: 100)
    monkeypatch.setattr(type(sys.stdout), "isatty", lambda _: True, raising=False)
    cli("job", "create", "x", "--every", "1h", "--", "true")

    assert cli("job", "list", "--no-color") == 0

    assert "\x1b" not in cli.out
    assert cli.out.startswith("ID  NAME")


def test_commands_import_no_node_and_neither_server_nor_client_for_http(bare_cli):
    assert bare_cli("init", ".") == 0
    code = (
        "import sys; from everbell.cli.main import run;"
        "from everbell.cli.lazy_modules import import_lazily; import_lazily();"
        "assert run(['job', 'list']) == 0;"
        "assert run(['job', 'create', 'x', '--', 'true']) == 0;"
        "assert run(['job', 'create', 'y', '--http', 'https://shop.test/']) == 0;"
        "heavy = {'aiohttp', 'uvicorn', 'uvloop', 'everbell.engine.node', 'psutil', 'zipfile',"
        "'everbell.api.agent_calls', 'everbell.compat.crontab', 'everbell.services'};"
        "print(sorted(heavy & set(sys.modules)))"
    )

    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)

    loaded_heavy_modules = done.stdout.splitlines()[-1]
    assert loaded_heavy_modules == "[]"
