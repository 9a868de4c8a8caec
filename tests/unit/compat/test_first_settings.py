"""Settings as the first release read them. They never replace a database that is in use.

The *old sources* are `everbell.conf` and the variables of other schedulers. Some later releases
ignored them, so `everbell.db` counts as *in use* once a later release has upgraded its schema.
"""

import contextlib
import sqlite3
import subprocess
import sys

import pytest

from everbell.config.loader import load_settings
from everbell.domain.errors import ConfigError

SCHEMA_OF_FIRST_RELEASE = 7
SCHEMA_OF_LATER_RELEASE = 16
OLD_VARIABLES = {"PGHOST": "db", "PGDATABASE": "jobs", "REDISHOST": "cache", "PORT": "8000"}
REPLICAS = """\
RaftAddress: 127.0.0.1:7071
Replicas:
  - RaftAddress: 127.0.0.1:7071
  - RaftAddress: 127.0.0.1:7072
"""


@pytest.fixture
def load(tmp_path):
    def write_and_load(files, env=None):
        for name, text in files.items():
            (tmp_path / name).write_text(text)
        return load_settings(None, env or {}, cwd=tmp_path)

    return write_and_load


def create_sqlite_file(directory, schema):
    with contextlib.closing(sqlite3.connect(directory / "everbell.db")) as db:
        db.execute(f"PRAGMA user_version = {schema}")


@pytest.fixture
def conf(load):
    """The loaded settings of an `everbell.conf` that uses its whole language."""
    main = """
        include "database.conf" "more.conf"
        interval 1m
        batch_size 50
        drivers [qemu, "docker"]
        log warn
        api { max_body 2MB; body_timeout 1m30s }
        engine { poll 0.25; look_ahead 1 }
    """
    files = {
        "everbell.conf": main,
        "database.conf": 'database {\n addr "db:5432"\n password "${SECRET}-${UNSET}"\n}',
        "more.conf": "redis {\n password true\n}",
    }
    return load(files, env={"SECRET": "s3"})


def test_a_conf_file_has_numbers_sizes_and_durations(conf):
    assert conf.settings.engine.batch_size == 50
    assert conf.settings.engine.poll == 0.25
    assert conf.settings.api.max_body == 2 * 1024 * 1024
    assert conf.settings.api.body_timeout == 90


def test_an_unquoted_word_can_be_a_string(conf):
    assert conf.settings.redis.password == "true"
    assert conf.settings.queues.drivers == ("qemu", "docker")
    assert conf.settings.log.level == "WARN"


def test_a_variable_in_a_string_is_replaced_only_if_it_is_set(conf):
    assert conf.settings.database.password == "s3-${UNSET}"


def test_the_origin_of_an_included_setting_is_its_own_file_and_line(conf):
    assert conf.origins["database.addr"] == "database.conf:2"


def test_a_look_ahead_above_the_limit_is_reduced_with_a_note(conf):
    assert conf.settings.engine.look_ahead == 0.5
    assert "`engine.look_ahead` is reduced" in " ".join(conf.notes)


def test_a_file_that_includes_itself_is_refused(load):
    with pytest.raises(ConfigError, match="more than 32 included files"):
        load({"everbell.conf": 'include "everbell.conf"'})


def test_variables_of_other_schedulers_are_used_with_a_note(load):
    loaded = load({}, env={**OLD_VARIABLES, "SCHEDULER0_MAX_WORKERS": "3"})

    assert loaded.settings.database.url.startswith("postgresql://db:5432/jobs")
    assert loaded.settings.redis.addr == "cache:6379"
    assert loaded.settings.server.port == 8000
    assert loaded.settings.engine.max_workers == 3
    assert "using PGDATABASE, PGHOST" in loaded.notes[-1]


def test_port_is_ignored_with_pghost_alone(load):
    loaded = load({}, env={"PGHOST": "db", "PORT": "8000"})

    assert loaded.origins["server.port"] == "default"


each_old_source_of_postgresql = pytest.mark.parametrize(
    ("files", "env"),
    [
        pytest.param({"everbell.conf": 'database { addr "db:5432" }'}, {}, id="file"),
        pytest.param({}, OLD_VARIABLES, id="variables"),
    ],
)


@each_old_source_of_postgresql
def test_an_old_source_wins_over_a_sqlite_file_of_the_first_release(load, tmp_path, files, env):
    """The first release itself has ignored that file in favour of the server."""
    create_sqlite_file(tmp_path, SCHEMA_OF_FIRST_RELEASE)

    loaded = load(files, env)

    assert loaded.settings.database.url.startswith("postgresql://")


@each_old_source_of_postgresql
def test_an_old_source_never_replaces_a_database_that_is_in_use(load, tmp_path, files, env):
    create_sqlite_file(tmp_path, SCHEMA_OF_LATER_RELEASE)

    loaded = load(files, env)

    assert loaded.settings.database.url == "sqlite:///everbell.db"
    assert loaded.origins["server.port"] == "default"
    assert "is in use" in loaded.notes[-1]


def test_variables_do_not_replace_the_server_of_the_file(load):
    loaded = load({"everbell.toml": '[database]\nurl = "postgresql://own/everbell"'}, OLD_VARIABLES)

    assert loaded.settings.database.url == "postgresql://own/everbell"


def test_an_invalid_old_file_does_not_stop_a_node_that_has_ignored_it(load, tmp_path):
    create_sqlite_file(tmp_path, SCHEMA_OF_LATER_RELEASE)

    loaded = load({"everbell.conf": "nonsense {"})

    assert "ignoring everbell.conf" in loaded.notes[-1]


def test_replicas_of_scheduler0_form_a_cluster_in_an_empty_directory(load):
    loaded = load({"config.yml": REPLICAS})

    assert loaded.settings.cluster.members


def test_replicas_do_not_replace_even_a_sqlite_file_of_the_first_release(load, tmp_path):
    create_sqlite_file(tmp_path, SCHEMA_OF_FIRST_RELEASE)

    loaded = load({"config.yml": REPLICAS})

    assert loaded.settings.database.url == "sqlite:///everbell.db"
    assert "`Replicas` is ignored" in loaded.notes[-1]


def test_replicas_win_over_a_sqlite_file_if_the_node_is_a_member_already(load, tmp_path):
    create_sqlite_file(tmp_path, SCHEMA_OF_FIRST_RELEASE)
    (tmp_path / "cluster").mkdir()  # where a member keeps its data

    loaded = load({"config.yml": REPLICAS})

    assert loaded.settings.database.url.startswith("rqlite://")


def test_reading_the_settings_loses_no_write_to_an_open_database(load, tmp_path):
    """If loading opened and closed the file, SQLite would lose its lock, and then its log."""

    def count_in_another_process():
        code = (
            "import sqlite3; db = sqlite3.connect('everbell.db');"
            " print(db.execute('SELECT count(*) FROM runs').fetchone()[0]); db.close()"
        )
        return int(subprocess.check_output([sys.executable, "-c", code], cwd=tmp_path))

    with contextlib.closing(sqlite3.connect(tmp_path / "everbell.db")) as db:
        db.executescript("PRAGMA journal_mode = WAL; CREATE TABLE runs (id)")

        load({}, OLD_VARIABLES)

        assert count_in_another_process() == 0  # without the lock, this reader deletes the log
        db.executescript("INSERT INTO runs VALUES (1)")
        assert count_in_another_process() == 1
