"""Commands as the first release took them, and the version of files of jobs."""

import json
from pathlib import Path

import pytest

from everbell.bootstrap.known_databases import never_had_database
from everbell.config.loader import load_settings
from everbell.config.secrets import remember_database


@pytest.fixture
def server(bare_cli):
    assert bare_cli("init", ".") == 0
    return bare_cli


def test_states_are_split_at_commas(server):
    assert server("job", "create", "a", "--", "true") == 0
    assert server("job", "run", "a") == 0
    for states, count in (("missed,failed", 0), ("missed,queued", 1)):
        assert server("run", "list", "--state", states, "--json") == 0
        assert len(json.loads(server.out)["data"]) == count
    assert server("run", "list", "--state", "missed,broken") == 2


@pytest.mark.parametrize("version", ["2", "-1", '"1"', "true"])
def test_a_file_of_an_unknown_version_is_refused(server, version):
    Path("jobs.toml").write_text(f"format_version = {version}\njobs = []\n")
    assert server("apply", "-f", "jobs.toml") == 2
    assert "this Everbell reads 0 to 1" in server.err


def test_a_name_that_looks_like_an_id_is_stored_with_a_warning(server):
    job = {"name": "2024", "action": {"kind": "script", "text": "true"}}
    Path("jobs.json").write_text(json.dumps([job]))
    assert server("apply", "-f", "jobs.json") == 0
    assert "looks like an id" in server.err


def test_only_secrets_that_never_had_a_database_get_a_new_one(bare_cli):
    assert not never_had_database(load_settings(None, {}))
    assert bare_cli("credential", "init", "--generate") == 0
    assert never_had_database(load_settings(None, {}))
    remember_database(".", "sqlite:///everbell.db", "id")
    assert not never_had_database(load_settings(None, {}))


def test_a_verb_is_not_a_noun(bare_cli):
    assert bare_cli("create", "create") == 2
