"""A node inside another program creates its secrets at its first start."""

import pytest

from everbell.bootstrap import program_secrets
from everbell.config.loader import load_settings
from everbell.config.secrets import Secrets, read_secrets_file
from everbell.domain.errors import ConfigError

KEY = "k" * 64


@pytest.fixture
def read_only_directory(tmp_path, monkeypatch):
    """A working directory in which the secrets can't be created, not even by root."""

    def refuse(*_):
        raise ConfigError("read-only")

    (tmp_path / "app").mkdir()
    monkeypatch.chdir(tmp_path / "app")
    monkeypatch.delenv("EVERBELL_SECRET_KEY", raising=False)
    monkeypatch.setattr(program_secrets, "create_secrets", refuse)


def test_a_read_only_program_keeps_its_key_beside_the_database(read_only_directory, tmp_path):
    loaded = load_settings(None, {"EVERBELL_DATABASE_URL": f"sqlite:///{tmp_path}/jobs.db"})

    secrets = program_secrets.load_or_create_secrets(loaded)

    assert read_secrets_file(tmp_path / ".everbell-jobs.db.key") == secrets


def test_a_read_only_program_without_a_copy_of_its_key_fails(read_only_directory):
    with pytest.raises(ConfigError, match="read-only"):
        program_secrets.load_or_create_secrets(load_settings(None, {}))


def test_a_program_uses_the_secrets_of_a_process_that_was_first(tmp_path, monkeypatch):
    create_secrets = program_secrets.create_secrets

    def lose_the_race(directory, secrets):
        create_secrets(directory, Secrets(secret_key=KEY))
        create_secrets(directory, secrets)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(program_secrets, "create_secrets", lose_the_race)

    assert program_secrets.load_or_create_secrets(load_settings(None, {})).secret_key == KEY
