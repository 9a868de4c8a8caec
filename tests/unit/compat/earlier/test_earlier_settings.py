"""Settings as the first release read them. They never replace a database that is in use."""

import contextlib
import sqlite3
import subprocess
import sys

import pytest

from everbell.config.loader import load_settings
from everbell.domain.errors import ConfigError

SERVERS = {"PGHOST": "db", "PGDATABASE": "jobs", "REDISHOST": "cache", "PORT": "8000"}
REPLICAS = """\
RaftAddress: 127.0.0.1:7071
Replicas:
  - RaftAddress: 127.0.0.1:7071
  - RaftAddress: 127.0.0.1:7072
"""


@pytest.fixture
def load(tmp_path):
    def loaded(files, env=None):
        for name, text in files.items():
            (tmp_path / name).write_text(text)
        return load_settings(None, env or {}, cwd=tmp_path)

    return loaded


def database(directory, version):
    with contextlib.closing(sqlite3.connect(directory / "everbell.db")) as db:
        db.execute(f"PRAGMA user_version = {version}")


def test_the_whole_language_of_a_conf_file(load):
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
    loaded = load(files, {"SECRET": "s3"})
    it = loaded.settings
    assert it.database.password == "s3-${UNSET}"
    assert it.redis.password == "true"
    assert it.engine.batch_size == 50
    assert it.engine.poll == 0.25
    assert it.engine.look_ahead == 0.5
    assert it.api.max_body == 2 << 20
    assert it.api.body_timeout == 90
    assert it.queues.drivers == ("qemu", "docker")
    assert it.log.level == "WARN"
    assert loaded.origins["database.addr"] == "database.conf:2"
    assert "`engine.look_ahead` is reduced" in " ".join(loaded.notes)


def test_a_file_that_includes_itself_is_refused(load):
    with pytest.raises(ConfigError, match="more than 32 included files"):
        load({"everbell.conf": 'include "everbell.conf"'})


def test_variables_of_other_schedulers(load):
    loaded = load({}, {**SERVERS, "SCHEDULER0_MAX_WORKERS": "3"})
    it = loaded.settings
    assert it.database.url.startswith("postgresql://db:5432/jobs")
    assert it.redis.addr == "cache:6379"
    assert it.server.port == 8000
    assert it.engine.max_workers == 3
    assert "using PGDATABASE, PGHOST" in loaded.notes[-1]
    assert load({}, {"PGHOST": "db", "PORT": "8000"}).origins["server.port"] == "default"


@pytest.mark.parametrize(
    ("files", "env"),
    [({"everbell.conf": 'database { addr "db:5432" }'}, {}), ({}, SERVERS)],
)
def test_an_old_source_never_replaces_a_database_that_is_in_use(load, tmp_path, files, env):
    database(tmp_path, 7)  # the first release has ignored this file in favour of the server
    assert load(files, env).settings.database.url.startswith("postgresql://")
    database(tmp_path, 16)
    loaded = load(files, env)
    assert loaded.settings.database.url == "sqlite:///everbell.db"
    assert loaded.origins["server.port"] == "default"
    assert "is in use" in loaded.notes[-1]


def test_variables_do_not_replace_the_server_of_the_file(load):
    file = {"everbell.toml": '[database]\nurl = "postgresql://own/everbell"'}
    assert load(file, SERVERS).settings.database.url == "postgresql://own/everbell"


def test_an_invalid_old_file_does_not_stop_a_node_that_has_ignored_it(load, tmp_path):
    database(tmp_path, 16)
    assert "ignoring everbell.conf" in load({"everbell.conf": "nonsense {"}).notes[-1]


def test_replicas_do_not_replace_an_existing_file(load, tmp_path):
    assert load({"config.yml": REPLICAS}).settings.cluster.members
    database(tmp_path, 7)
    loaded = load({})
    assert loaded.settings.database.url == "sqlite:///everbell.db"
    assert "`Replicas` is ignored" in loaded.notes[-1]
    (tmp_path / "cluster").mkdir()
    assert load({}).settings.database.url.startswith("rqlite://")


def test_reading_the_settings_loses_no_write_to_an_open_database(load, tmp_path):
    def count_in_another_process():
        code = (
            "import sqlite3; db = sqlite3.connect('everbell.db');"
            " print(db.execute('SELECT count(*) FROM runs').fetchone()[0]); db.close()"
        )
        return int(subprocess.check_output([sys.executable, "-c", code], cwd=tmp_path))

    with contextlib.closing(sqlite3.connect(tmp_path / "everbell.db")) as db:
        db.executescript("PRAGMA journal_mode = WAL; CREATE TABLE runs (id)")
        load({}, SERVERS)
        assert count_in_another_process() == 0
        db.executescript("INSERT INTO runs VALUES (1)")
        assert count_in_another_process() == 1
