"""An empty, ambiguous or numeric name never selects another job, project, node or credential."""

import json
import sys

import pytest

pytestmark = pytest.mark.slow


@pytest.fixture
def cli(cli):
    assert cli("job", "create", "backup", "--every", "1h", "--", "true") == 0
    return cli


def data(cli):
    return json.loads(cli.out)["data"]


EMPTY = [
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


@pytest.mark.parametrize("args", EMPTY, ids=" ".join)
@pytest.mark.system
def test_an_empty_name_is_a_usage_error(cli, args):
    assert cli(*args) == 2, cli.out
    assert "is empty" in cli.err
    assert "unset shell variable" in cli.err
    assert cli("job", "list", "--json") == 0
    assert [(one["name"], one["enabled"]) for one in data(cli)] == [("backup", True)]
    assert cli("hold", "list", "--json") == 0
    assert data(cli) == []


def test_an_empty_name_over_the_api_selects_nothing(cli):
    """The same over --server, whatever client asks."""
    from everbell.cli.server.config import open_api
    from everbell.client.errors import BadRequest
    from everbell.config.loader import load_settings
    from everbell.config.secrets import require_secrets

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


def test_a_name_that_looks_like_an_id_gets_a_warning(cli):
    for name in ("2", "007", "0199f3a0-1111-7000-8000-000000000000"):
        assert cli("job", "create", name, "--every", "1h", "--", "true") == 0
        assert "looks like an id" in cli.err
        assert cli("project", "create", name) == 0
        assert "looks like an id" in cli.err
    assert cli("job", "create", "2-daily", "--every", "1h", "--", "true") == 0
    assert "looks like an id" not in cli.err


def old_names(monkeypatch, cli):
    """Make what earlier versions allowed: job 2 is named `1`, project `1` is not the first."""
    with monkeypatch.context() as old:
        old.setattr("everbell.domain.jobs.job_rules.looks_like_id", lambda _: False)
        assert cli("job", "create", "1", "--every", "1h", "--", "true") == 0
        assert cli("project", "create", "1") == 0


def test_an_exact_name_wins_over_an_id(cli, monkeypatch):
    old_names(monkeypatch, cli)
    assert cli("job", "get", "1", "--json") == 0
    assert data(cli)["id"] == 2
    assert data(cli)["name"] == "1"
    assert cli("job", "edit", "1", "--every", "3h") == 0, "it can still be changed"
    assert cli("hold", "project", "1", "--json") == 0
    assert data(cli)["target_id"] == 2
    assert cli("project", "get", "1", "--json") == 0
    assert data(cli)["id"] == 2
    assert cli("job", "list", "-p", "1") == 2, "the id of `default`, and the name of another"
    assert "give the uuid" in cli.err
    assert cli("job", "delete", "1", "--yes") == 0
    assert "job `1` (id 2)" in cli.err
    assert cli("job", "list", "-o", "name") == 0
    assert cli.out == "backup\n"
    assert cli("job", "get", "1", "--json") == 0, "no job has that name any more: it is the id"
    assert data(cli)["name"] == "backup"


def test_a_list_of_credentials_names_projects_and_fits_a_terminal(cli, monkeypatch):
    assert cli("project", "create", "shop") == 0
    expires = ("--expires-in", "90d")
    assert cli("credential", "create", "--name", "ci", "--project", "shop", *expires) == 0
    assert "scopes: read,run,write\n" in cli.err
    monkeypatch.setattr("everbell.cli.output._terminal_width", lambda: 80)
    monkeypatch.setattr(type(sys.stdout), "isatty", lambda _: True, raising=False)
    assert cli("credential", "list", "--no-color") == 0
    assert "  read,run,write        shop  " in cli.out, cli.out
    assert max(map(len, cli.out.splitlines())) <= 80


def test_a_credential_is_found_by_its_name_first(cli):
    assert cli("credential", "create", "--name", "ci", "--scope", "read", "--json") == 0
    assert cli("credential", "create", "--name", "1", "--scope", "read", "--json") == 0
    third = data(cli)["id"]
    assert cli("credential", "get", "ci", "--json") == 0
    assert data(cli)["name"] == "ci"
    assert cli("credential", "revoke", "1", "--yes") == 0
    assert f"(id {third})" in cli.err
    assert cli("credential", "create", "--name", "ci", "--scope", "read") == 0
    assert cli("credential", "revoke", "ci", "--yes") == 2
    assert "2 credentials are named `ci`" in cli.err


def test_a_verb_with_only_a_name_suggests_the_command_for_jobs(bare_cli):
    assert bare_cli("rm", "backup") == 2
    assert "`everbell job delete backup`" in bare_cli.err


def test_the_logs_of_a_job_on_each_machine_are_those_of_its_copies(cli):
    assert cli("job", "create", "a", "--run-on", "each", "--", "true") == 0

    assert cli("logs", "a") == 2
    assert "`a@web1`" in cli.err
