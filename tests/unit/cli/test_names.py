"""An empty, ambiguous or numeric name never selects another job, project, node or credential.

Commands accept a name or an id. At first, job 1 is `backup`, and project 1 is `default`.
"""

import json
import sys

import pytest

from everbell.cli.messages import EXIT_USAGE
from everbell.cli.server.init import open_api
from everbell.client.errors import BadRequest
from everbell.config.loader import load_settings
from everbell.config.secrets import require_secrets

pytestmark = pytest.mark.slow


@pytest.fixture
def cli(cli):
    assert cli("job", "create", "backup", "--every", "1h", "--", "true") == 0
    return cli


def data(cli, *command):
    """Run a command with `--json`, and return its data."""
    assert cli(*command, "--json") == 0
    return json.loads(cli.out)["data"]


WITH_AN_EMPTY_NAME = [
    ("job", "delete", "", "--yes"),
    ("job", "delete", "  ", "--yes"),
    ("job", "disable", ""),
    ("job", "run", ""),
    ("job", "get", ""),
    ("job", "edit", "", "--every", "2h"),
    ("job", "edit", "backup", "--name", ""),
    ("job", "skip-next", ""),
    ("job", "delete", "backup", "--project", "", "--yes"),
    ("hold", "job", ""),
    ("hold", "project", ""),
    ("hold", "release", "", "--missed", "skip"),
    ("run", "get", ""),
    ("run", "watch", ""),
    ("run", "list", "--job", ""),
    ("run", "cancel", ""),
    ("project", "delete", "", "--yes"),
    ("node", "remove", ""),
    ("node", "drain", ""),
    ("credential", "revoke", "", "--yes"),
    ("credential", "rotate", ""),
    ("limit", "delete", ""),
    ("why", ""),
    ("backfill", "", "--from", "2h ago", "--to", "1h ago"),
    ("backup", ""),
    ("restore", "", "--yes"),
    ("job", "list", "--server", ""),
    ("job", "list", "--config", ""),
]


@pytest.mark.parametrize("args", WITH_AN_EMPTY_NAME, ids=" ".join)
@pytest.mark.system
def test_an_empty_name_is_a_usage_error(cli, args):
    assert cli(*args) == EXIT_USAGE, cli.out
    assert "is empty" in cli.err
    assert "unset shell variable" in cli.err

    # Nothing has changed.
    [job] = data(cli, "job", "list")
    assert job["name"] == "backup"
    assert job["enabled"] is True
    assert data(cli, "hold", "list") == []


def test_an_empty_name_over_the_api_selects_nothing(cli):
    """The API refuses it too, so this holds for every client."""
    api = open_api(load_settings(None, {}), require_secrets("."))
    try:
        for operation, query in (
            ("jobs_list", {"name": ""}),
            ("jobs_list", {"project": ""}),
            ("jobs_list", {"projectId": ""}),
            ("runs_list", {"job": ""}),
            ("runs_list", {"project": ""}),
        ):
            with pytest.raises(BadRequest):
                api.call(operation, query=query)
        with pytest.raises(BadRequest):
            api.call("jobs_delete", "backup", query={"project": ""})
    finally:
        api.close()


@pytest.mark.parametrize("name", ["2", "007", "0199f3a0-1111-7000-8000-000000000000"])
def test_a_name_that_looks_like_an_id_gets_a_warning(cli, name):
    assert cli("job", "create", name, "--every", "1h", "--", "true") == 0
    assert "looks like an id" in cli.err

    assert cli("project", "create", name) == 0
    assert "looks like an id" in cli.err


def test_a_name_that_only_begins_with_a_digit_gets_no_warning(cli):
    assert cli("job", "create", "2-daily", "--every", "1h", "--", "true") == 0
    assert "looks like an id" not in cli.err


@pytest.fixture
def second_job_and_project_named_1(cli):
    """Make "1" ambiguous: the id of the first job and project, and the name of the second."""
    assert cli("job", "create", "1", "--every", "1h", "--", "true") == 0
    assert cli("project", "create", "1") == 0


def test_the_name_of_a_job_wins_over_an_id(cli, second_job_and_project_named_1):
    job = data(cli, "job", "get", "1")

    assert job["id"] == 2
    assert job["name"] == "1"


def test_the_name_of_a_project_wins_over_an_id(cli, second_job_and_project_named_1):
    hold = data(cli, "hold", "project", "1")
    project = data(cli, "project", "get", "1")

    assert hold["target_id"] == 2
    assert project["id"] == 2


def test_the_option_project_refuses_an_ambiguous_number(cli, second_job_and_project_named_1):
    assert cli("job", "list", "-p", "1") == EXIT_USAGE
    assert "give the uuid" in cli.err


def test_a_number_is_an_id_again_once_no_job_has_that_name(cli, second_job_and_project_named_1):
    # The job named `1` can be edited and deleted by that name.
    assert cli("job", "edit", "1", "--every", "3h") == 0
    assert cli("job", "delete", "1", "--yes") == 0
    assert "job `1` (id 2)" in cli.err
    assert cli("job", "list", "-o", "name") == 0
    assert cli.out == "backup\n"

    job = data(cli, "job", "get", "1")

    assert job["name"] == "backup"


def test_a_list_of_credentials_names_projects_and_fits_a_terminal(cli, monkeypatch):
    assert cli("project", "create", "shop") == 0
    expires = ("--expires-in", "90d")
    assert cli("credential", "create", "--name", "ci", "--project", "shop", *expires) == 0
    assert "scopes: read,run,write\n" in cli.err  # the default
    monkeypatch.setattr("everbell.cli.output._terminal_width", lambda: 80)
    monkeypatch.setattr(type(sys.stdout), "isatty", lambda _: True, raising=False)

    assert cli("credential", "list", "--no-color") == 0

    assert "  read,run,write        shop  " in cli.out, cli.out
    longest_line = max(cli.out.splitlines(), key=len)
    assert len(longest_line) <= 80


def create_credential(cli, name):
    return data(cli, "credential", "create", "--name", name, "--scope", "read")


def test_the_name_of_a_credential_wins_over_an_id(cli):
    create_credential(cli, "ci")  # so the next one can't get the id 1
    named_1 = create_credential(cli, "1")
    assert data(cli, "credential", "get", "ci")["name"] == "ci"

    assert cli("credential", "revoke", "1", "--yes") == 0

    assert f"(id {named_1['id']})" in cli.err


def test_a_name_that_two_credentials_share_is_refused(cli):
    create_credential(cli, "ci")
    assert cli("credential", "create", "--name", "ci", "--scope", "read") == 0

    assert cli("credential", "revoke", "ci", "--yes") == EXIT_USAGE
    assert "2 credentials are named `ci`" in cli.err


def test_the_name_of_a_revoked_credential_means_its_successor(cli):
    create_credential(cli, "ci")
    assert cli("credential", "revoke", "ci", "--yes") == 0
    successor = create_credential(cli, "ci")

    assert data(cli, "credential", "get", "ci")["id"] == successor["id"]


def test_a_verb_with_only_a_name_suggests_the_command_for_jobs(bare_cli):
    assert bare_cli("rm", "backup") == EXIT_USAGE
    assert "`everbell job delete backup`" in bare_cli.err


def test_logs_of_a_job_that_runs_on_each_machine_asks_for_one_of_its_copies(cli):
    """Such a job has no runs. Each machine gets a copy, `JOB@HOST`; `web1` is only an example."""
    assert cli("job", "create", "a", "--run-on", "each", "--", "true") == 0

    assert cli("logs", "a") == EXIT_USAGE
    assert "`a@web1`" in cli.err
