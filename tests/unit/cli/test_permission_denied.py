"""A file that the user may not look at is never taken for a missing one."""

import os
from pathlib import Path

import pytest

from support.file_modes import closed, everbell_obeying_modes

pytestmark = pytest.mark.system


@pytest.fixture
def private(cli, tmp_path):
    """An empty directory in that of a node, which is the working directory."""
    directory = tmp_path / "private"
    directory.mkdir()
    return directory


def move_and_link(name, directory):
    Path(name).rename(directory / name)
    Path(name).symlink_to(directory / name)


def test_defaults_do_not_replace_a_configuration_behind_a_link(private):
    move_and_link("everbell.toml", private)

    with closed(private):
        done = everbell_obeying_modes("config", "show")

    assert done.returncode != 0
    assert "everbell.toml: Permission denied" in done.stderr


def test_a_configuration_that_is_ignored_anyway_stops_nothing(private):
    Path("everbell.yml").symlink_to(private / "everbell.yml")

    with closed(private):
        done = everbell_obeying_modes("job", "list")

    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("command", ["job list", "init", "doctor", "backup copy.db", "start"])
@pytest.mark.parametrize("database", ["private/everbell.db", "private/data/everbell.db"])
def test_a_database_is_not_reported_as_lost(private, command, database):
    Path(database).parent.mkdir(exist_ok=True)
    Path("everbell.db").rename(database)
    url = f"sqlite:///{database}"

    with closed(private):
        done = everbell_obeying_modes(*command.split(), EVERBELL_DATABASE_URL=url)

    output = done.stdout + done.stderr
    assert done.returncode != 0
    assert "Permission denied" in output
    assert "everbell restore" not in output
    assert "Traceback" not in output


@pytest.mark.parametrize(
    "command",
    [
        "restore private/copy.db --yes",
        "backup private/copies/copy.db",
        "verify --database private/copy.db",
        "migrate --to sqlite:///private/data/new.db",
        "import systemd private/units",
    ],
)
def test_a_named_file_is_not_reported_as_missing(private, command):
    with closed(private):
        done = everbell_obeying_modes(*command.split())

    assert done.returncode != 0
    assert "Permission denied" in done.stderr


def test_an_import_does_not_leave_out_a_crontab_behind_a_link(private):
    Path("cron.d").mkdir()
    Path("cron.d/tidy").write_text("0 4 * * * root true\n")
    Path("cron.d/backup").symlink_to(private / "backup")

    with closed(private):
        done = everbell_obeying_modes("import", "crontab", "cron.d", "--dry-run")

    assert done.returncode != 0
    assert "backup: Permission denied" in done.stderr


def test_a_command_works_in_a_directory_that_the_user_cannot_enter(private, tmp_path):
    os.chdir(private)  # as after `sudo -u`

    with closed(private):
        done = everbell_obeying_modes("job", "list", "--config", str(tmp_path / "everbell.toml"))

    assert done.returncode == 0, done.stderr


def test_settings_in_the_environment_work_in_a_directory_that_the_user_cannot_enter(private):
    os.chdir(private)

    with closed(private):
        done = everbell_obeying_modes("config", "show", EVERBELL_SERVER_PORT="9300")

    assert "9300" in done.stdout, done.stderr
