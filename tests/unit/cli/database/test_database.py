"""A lost or mistyped database is named; only commands that set up a server create one."""

import json
import os
from pathlib import Path

import pytest

from everbell import Everbell
from everbell.domain.errors import ConfigError

pytestmark = pytest.mark.slow


def remove_database():
    for file in Path().glob("everbell.db*"):
        file.unlink()


def names():
    return {item.name for item in Path().iterdir()}


@pytest.fixture
def lost(cli):
    """A directory whose database was deleted."""
    assert cli("job", "create", "backup", "--every", "1h", "--", "true") == 0
    remove_database()
    return cli


@pytest.mark.parametrize(
    "command",
    ["job list", "job create x --every 1h -- true", "status", "verify", "start", "project list"],
)
def test_a_lost_database_is_not_replaced(lost, command):
    before = names()
    assert lost(*command.split()) == 2
    assert f"no database at {Path().absolute()}/everbell.db" in lost.err
    assert "everbell restore FILE" in lost.err
    assert "everbell init --new" in lost.err
    assert names() == before


@pytest.mark.parametrize("command", ["init", "start --init", "create credential"])
def test_commands_that_set_up_a_server_refuse_too(lost, command):
    before = names()
    secrets = Path(".everbell").read_bytes()
    assert lost(*command.split()) == 2
    assert "everbell init --new" in lost.err
    assert names() == before
    assert Path(".everbell").read_bytes() == secrets


def test_the_way_back(lost):
    assert lost("init", "--new") == 0
    assert "api_secret" in lost.out, "the old admin key is not in the new database"
    assert lost("job", "list", "--json") == 0
    assert json.loads(lost.out)["data"] == []
    assert lost("init") == 0
    assert lost("init", "--new") == 6
    assert "there is a database at" in lost.err


def test_a_backup_is_the_way_back(bare_cli):
    assert bare_cli("init") == 0
    assert bare_cli("job", "create", "backup", "--every", "1h", "--", "true") == 0
    assert bare_cli("backup", "copy.db") == 0
    remove_database()
    assert bare_cli("restore", "copy.db", "--yes") == 0
    assert bare_cli("job", "list", "-o", "name") == 0
    assert bare_cli.out == "backup\n"


def test_a_mistyped_database_is_named_with_where_it_was_typed(bare_cli, monkeypatch):
    assert bare_cli("init") == 0
    monkeypatch.setenv("EVERBELL_DATABASE_URL", "sqlite:///everbel.db")
    assert bare_cli("job", "list") == 2
    assert "everbel.db" in bare_cli.err
    assert "EVERBELL_DATABASE_URL" in bare_cli.err
    assert bare_cli("start", "--set", "database.url=sqlite:///other.db") == 2
    assert "flag" in bare_cli.err
    assert not {"everbel.db", "other.db"} & names()


def test_doctor_tells_a_lost_database_from_a_new_one(lost):
    assert lost("doctor") == 1
    assert "everbell.db is gone" in lost.out
    Path(".everbell").unlink()
    lost("credential", "init", "--generate")
    lost("doctor")
    assert "everbell.db yet" in lost.out


def test_an_empty_file_is_not_a_valid_database(bare_cli):
    assert bare_cli("init") == 0
    remove_database()
    Path("everbell.db").touch()
    assert bare_cli("job", "list") == 2
    assert "no database at" in bare_cli.err


def test_lost_secrets_are_not_replaced_by_init(bare_cli):
    assert bare_cli("init") == 0
    Path(".everbell").unlink()
    assert bare_cli("init") == 2
    assert "restore it from a backup" in bare_cli.err
    assert ".everbell" not in names()


def test_a_container_without_a_volume_makes_no_second_credential(bare_cli, monkeypatch):
    assert bare_cli("init") == 0
    key = json.loads(Path(".everbell").read_text())["secret_key"]
    monkeypatch.setenv("EVERBELL_DATABASE_URL", f"sqlite:///{Path.cwd()}/everbell.db")
    Path(".everbell").rename("kept")
    with monkeypatch.context() as container:
        container.setenv("EVERBELL_SECRET_KEY", key)
        assert bare_cli("init") == 0
        assert "api_secret" not in bare_cli.out + bare_cli.err
        assert "the secrets in the environment" in bare_cli.err
    Path("kept").rename(".everbell")
    assert bare_cli("credential", "list", "--json") == 0
    assert len(json.loads(bare_cli.out)["data"]) == 1


def test_databases_of_earlier_versions_are_remembered_by_init(bare_cli):
    assert bare_cli("init") == 0
    path = Path(".everbell")
    old = json.loads(path.read_text())
    assert old.pop("databases")
    path.write_text(json.dumps(old))
    assert bare_cli("init") == 0
    remove_database()
    assert bare_cli("init") == 2


async def test_a_program_makes_its_own_file_but_never_replaces_a_lost_one(bare_cli):
    """Its own file: `python app.py` works at once. Each program may have another file."""
    for name in ("a.db", "b.db"):
        async with Everbell(name, database=f"sqlite:///{name}").running():
            assert Path(name).exists()
    for file in Path().glob("a.db*"):
        file.unlink()
    with pytest.raises(ConfigError, match=r"no database at .*a\.db") as caught:
        async with Everbell("a", database="sqlite:///a.db").running():
            pass
    assert "EVERBELL_DATABASE_URL=sqlite:///a.db everbell init --new" in caught.value.hint
    assert not Path("a.db").exists()


async def test_secrets_that_another_user_owns_are_left_alone(bare_cli, monkeypatch):
    async with Everbell("a", database="sqlite:///a.db").running():
        pass
    path = Path(".everbell")
    text = json.loads(path.read_text())
    text["databases"] = {}
    path.write_text(json.dumps(text))
    monkeypatch.setattr(os, "geteuid", lambda: 12345)
    async with Everbell("a", database="sqlite:///a.db").running():
        pass
    assert json.loads(path.read_text())["databases"] == {}


def test_a_database_with_credentials_gets_no_further_admin_key(bare_cli, monkeypatch):
    """A container without a volume starts with its secret key from the environment each time."""
    monkeypatch.setenv("EVERBELL_SECRET_KEY", "a secret key of some length")
    assert bare_cli("init") == 0
    assert "api_secret" in bare_cli.out
    assert not Path(".everbell").exists()
    assert bare_cli("init") == 0
    assert bare_cli.out == ""
    assert bare_cli("credential", "list", "-q") == 0
    assert bare_cli.out == "1\n"
