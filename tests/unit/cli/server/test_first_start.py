"""`init` and `start --init` in a container, whose disk may be read-only or temporary."""

import asyncio
import errno
import json

import pytest

from everbell.usecases.rights import credentials
from support.callers.cli import everbell

KEY = "a-secret-key-from-the-environment"


@pytest.fixture
def started(monkeypatch):
    """The settings with which `start` would have run a node."""
    settings = []

    def run_node(loaded, *_):
        settings.append(loaded.settings)
        return 0

    monkeypatch.setattr("everbell.cli.server.start.run_node", run_node)
    return settings


@pytest.fixture
def read_only(monkeypatch, tmp_path_factory):
    """A directory that refuses files, even from root. The environment has database and key."""

    def refuse(*_, **__):
        raise OSError(errno.EROFS, "Read-only file system")

    monkeypatch.setattr("everbell.config.template.write_private", refuse)
    monkeypatch.setenv("EVERBELL_DATABASE_URL", f"sqlite:///{tmp_path_factory.mktemp('db')}/a.db")
    monkeypatch.setenv("EVERBELL_SECRET_KEY", KEY)


def test_a_read_only_directory_needs_only_the_environment(bare_cli, read_only, started, tmp_path):
    files = list(tmp_path.iterdir())

    assert bare_cli("start", "--init") == 0

    assert started[0].database.url.endswith("/a.db")
    assert "api_secret" in bare_cli.out
    assert list(tmp_path.iterdir()) == files


@pytest.mark.parametrize("missing", ["EVERBELL_DATABASE_URL", "EVERBELL_SECRET_KEY"])
def test_a_read_only_directory_names_the_variables(
    bare_cli, read_only, started, monkeypatch, missing
):
    monkeypatch.delenv(missing)

    assert bare_cli("start", "--init") == 2

    assert "can't write everbell.toml" in bare_cli.err
    assert missing in bare_cli.err


def test_a_named_configuration_is_never_skipped(bare_cli, read_only, started):
    assert bare_cli("start", "--init", "--config", "mine.toml") == 2
    assert "can't write mine.toml" in bare_cli.err


def test_simultaneous_first_starts_create_one_admin_key(bare_cli, monkeypatch, tmp_path):
    env = {"EVERBELL_SECRET_KEY": KEY}
    monkeypatch.setenv("EVERBELL_SECRET_KEY", KEY)
    real_create = credentials.create
    rivals = []

    async def create_after_rival(*args, **options):
        monkeypatch.setattr(credentials, "create", real_create)
        rivals.append(await asyncio.to_thread(everbell, tmp_path, env, "init"))
        return await real_create(*args, **options)

    monkeypatch.setattr(credentials, "create", create_after_rival)

    assert bare_cli("init") == 0

    assert "api_secret" in rivals[0].stdout
    assert "api_secret" not in bare_cli.out
    bare_cli("credential", "list", "--json")
    assert len(json.loads(bare_cli.out)["data"]) == 1


def test_a_new_sqlite_file_warns_once_about_database_url(bare_cli, started, monkeypatch):
    monkeypatch.setenv("DATABASE_URL", "postgres://shop:hunter2@127.0.0.1/shop")

    bare_cli("start", "--init")
    first_messages = bare_cli.err
    bare_cli("start", "--init")

    assert "EVERBELL_DATABASE_URL" in first_messages
    assert "hunter2" not in first_messages
    assert "DATABASE_URL" not in bare_cli.err
    assert started[0].database.url.startswith("sqlite:")


def test_a_key_in_a_file_names_its_variable_on_postgresql(
    bare_cli, started, postgres_server, monkeypatch, tmp_path
):
    monkeypatch.setenv("EVERBELL_DATABASE_URL", postgres_server.url(postgres_server.new_database()))

    assert bare_cli("start", "--init") == 0
    assert "EVERBELL_SECRET_KEY" in bare_cli.err

    (tmp_path / ".everbell").unlink()
    for words in (["start", "--init"], ["start"]):
        assert bare_cli(*words) == 2
        assert "EVERBELL_SECRET_KEY" in bare_cli.err
