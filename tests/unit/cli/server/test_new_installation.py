"""Only a new installation gets daily reminders without asking for them."""

import re
import tomllib

import pytest

from everbell.config.loader import load_settings
from everbell.config.template import config_text, short_config_text, write_database
from everbell.domain.errors import ConfigError


def remind_at(path):
    return load_settings(path, {}).settings.alerts.remind_at


@pytest.mark.parametrize("name", ["everbell.toml", "cron.yml"])
def test_init_switches_them_on(bare_cli, tmp_path, name):
    assert bare_cli("init", "--config", str(tmp_path / name)) == 0

    assert remind_at(tmp_path / name) == "09:00"


def test_a_script_can_append_keys_and_sections(bare_cli, tmp_path):
    path = tmp_path / "everbell.toml"
    assert bare_cli("init", str(tmp_path)) == 0

    path.write_text(path.read_text() + "server.port = 1234\n[engine]\nmax_workers = 3\n")

    settings = load_settings(path, {}).settings
    assert settings.server.port == 1234
    assert settings.engine.max_workers == 3


def test_a_file_that_exists_is_kept(bare_cli, tmp_path):
    path = tmp_path / "everbell.toml"
    path.write_text(short_config_text())

    assert bare_cli("init", str(tmp_path)) == 0

    assert path.read_text() == short_config_text()


def test_a_new_file_beside_old_secrets_leaves_them_off(bare_cli, tmp_path):
    assert bare_cli("init", str(tmp_path)) == 0
    (tmp_path / "everbell.toml").unlink()

    assert bare_cli("init", str(tmp_path)) == 0

    assert remind_at(tmp_path / "everbell.toml") == ""


def test_a_container_with_secrets_in_its_environment_leaves_them_off(
    bare_cli, tmp_path, monkeypatch
):
    monkeypatch.setenv("EVERBELL_SECRET_KEY", "0123456789abcdef" * 4)

    assert bare_cli("init", str(tmp_path)) == 0

    assert remind_at(tmp_path / "everbell.toml") == ""


@pytest.mark.parametrize(
    "text",
    [
        pytest.param('alerts.remind_at = "09:00"\n' + short_config_text(), id="with the line"),
        pytest.param(re.sub(r".*\n# alerts.*\n", "", config_text()), id="of a release without it"),
    ],
)
def test_a_generated_file_still_takes_the_address_of_a_database(tmp_path, text):
    path = tmp_path / "everbell.toml"
    path.write_text(text)

    write_database(path, {"addr": "db:5432"})

    assert tomllib.loads(path.read_text())["database"] == {"addr": "db:5432"}


def test_the_complete_file_takes_the_line_at_its_top(tmp_path):
    path = tmp_path / "everbell.toml"

    path.write_text('alerts.remind_at = "08:30"\n' + config_text())

    assert remind_at(path) == "08:30"


@pytest.mark.parametrize("value", ["9am", '"24:00"', '"09:00:00"', "10:00", "true"])
def test_a_bad_time_is_refused_with_an_example(tmp_path, value):
    path = tmp_path / "everbell.yml"
    path.write_text(f"alerts.remind_at: {value}\n")

    with pytest.raises(ConfigError) as refused:
        remind_at(path)

    assert '"09:00"' in refused.value.hint
