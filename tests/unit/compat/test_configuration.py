"""Configuration that other schedulers' documentation shows, read by Everbell."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from everbell import compat
from everbell.config.files import find_file
from everbell.config.loader import load_settings
from everbell.config.template import write_config
from everbell.domain.errors import ConfigError
from support.callers.scheduler0 import SCHEDULER0

DJINN = """\
# The scheduler of djinn.
pidfile "/var/run/djinn/scheduler.pid"

log debug "/var/log/djinn.log"

drivers [
    "docker",
    "qemu-x86_64",   # both
]

crypto {
    salt "sea"
}

database {
    addr     "localhost:5432"
    name     "djinn"
    username "djinn-scheduler"
    password "se\\"cret"
    tls { ca "ca.pem" cert "node.pem" key "node.key" }
}

redis {
    addr "localhost:6379"
    password hush
}
"""
FLAGS = {
    "PORT": "9191",
    "PGHOST": "db.example.com",
    "PGPORT": "5433",
    "PGUSER": "me",
    "PGPASSWORD": "p@ss/word",
    "PGDATABASE": "jobs",
    "REDISPORT": "6380",
    "REDISHOST": "redis.example.com",
    "CHANNEL": "c",
    "PROCESS_STORE": "ps",
    "JOB_STORE": "js",
    "JOB_PROCESSED": "jp",
}


def load(tmp_path, name, text):
    (tmp_path / name).write_text(text)
    return load_settings(None, {}, cwd=tmp_path)


def test_the_configuration_of_scheduler0(tmp_path):
    loaded = load(tmp_path, "config.yml", SCHEDULER0)
    s = loaded.settings
    assert s.log.level == "DEBUG"
    assert s.server.port == 9191
    assert s.node.name == "node-1"
    assert s.node.max_memory == 5000
    assert s.node.max_cpu == 0
    assert s.execution.http_timeout == 30
    assert s.execution.process_timeout == 30
    assert s.execution.retry_delay == 1
    assert s.execution.retry_max == 10
    assert s.engine.max_workers == 1
    assert s.engine.max_queue == 1
    assert s.callbacks.payload_max_mb == 2
    workers_note, idle_note = loaded.notes
    assert "callbacks.max_connections" in workers_note
    assert idle_note.startswith("config.yml:6: 8 keys have no effect: `MaxCPU`, `Bootstrap`, ")
    assert loaded.origins["server.port"] == "config.yml:4"
    assert s.database.url.startswith("sqlite:"), "one node alone needs no cluster"


def test_the_replicas_of_scheduler0_form_a_cluster(tmp_path):
    other = "  - Address: http://127.0.0.1:9092\n    RaftAddress: 127.0.0.1:7072\n    NodeId: 2\n"
    settings = load(tmp_path, "config.yml", SCHEDULER0 + other).settings
    cluster = settings.cluster
    assert cluster.members == ("127.0.0.1:7071", "127.0.0.1:7072")
    assert cluster.address == "127.0.0.1:7071"
    assert cluster.apply_timeout == 2
    assert cluster.connect_timeout == 1
    assert cluster.snapshot_interval == 1
    assert cluster.snapshot_threshold == 1
    assert settings.database.url == "rqlite://127.0.0.1:8071"
    assert settings.node.name == "node-1"


@pytest.mark.parametrize("form", ["toml", "yaml"])
def test_a_generated_file_that_sets_nothing_does_not_hide_scheduler0s(tmp_path, form):
    generated, _ = write_config(tmp_path, form, force=False)
    loaded = load(tmp_path, "config.yml", SCHEDULER0)
    assert loaded.settings.server.port == 9191
    assert f"{generated.name} is ignored, because it sets nothing" in loaded.notes


@pytest.mark.parametrize(
    "line", ["callbacks.max_connections: 1", "callbacks: {max_connections: 1}"]
)
def test_a_setting_that_a_note_advises_does_not_hide_scheduler0s_file(tmp_path, line):
    write_config(tmp_path, "toml", force=False)

    settings = load(tmp_path, "config.yml", SCHEDULER0 + line).settings

    assert settings.server.port == 9191
    assert settings.callbacks.max_connections == 1


@pytest.mark.parametrize(
    ("own", "other"),
    [
        ("[node]\nlease = 9", SCHEDULER0),
        ("[node]", "Port: 80\nTheme: dark"),
        ("[node]", "Port: 80\ndatabase: {pool: 1}"),
        ("[node]", "server: {port: 80}"),
        ("[node]", "{{"),
    ],
)
def test_other_files_named_config_yml_stay_hidden(tmp_path, own, other):
    (tmp_path / "everbell.toml").write_text(own)
    loaded = load(tmp_path, "config.yml", other)
    assert loaded.notes == ["config.yml is ignored, because everbell.toml exists"]


def test_djinns_polling_keys_are_accepted(tmp_path):
    loaded = load(tmp_path, "djinn-scheduler.conf", "interval 1m\nbatch_size 500\n")
    assert loaded.settings.engine.batch_size == 500
    assert "`interval` has no effect" in loaded.notes[0]


def test_the_configuration_of_djinn_scheduler(tmp_path):
    loaded = load(tmp_path, "djinn-scheduler.conf", DJINN)
    settings = loaded.settings
    assert settings.queues.drivers == ("docker", "qemu-x86_64")
    assert settings.crypto.salt == "sea"
    assert settings.database.url == ("postgresql://djinn-scheduler:se%22cret@localhost:5432/djinn")
    assert settings.database.tls.cert == "node.pem"
    assert settings.redis.addr == "localhost:6379"
    assert settings.redis.password == "hush"
    assert settings.log.level == "DEBUG"
    assert settings.log.file == "/var/log/djinn.log"
    assert [note.partition(" has")[0] for note in loaded.notes] == [
        "djinn-scheduler.conf:2: `pidfile`"
    ]
    assert loaded.origins["database.url"] == "djinn-scheduler.conf:16"
    assert loaded.origins["log.level"] == "djinn-scheduler.conf:4"


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('crypto {\n salt "a\n}', ":2: a string has no closing"),
        ("crypto {\n", ":1: the block `crypto` has no closing }"),
        ("\n}\n", ":2: expected a name, not `}`"),
        ("pidfile\n", ":1: `pidfile` has no value"),
        ("pidfile 1 2\n", ":1: expected a name, not `2`"),
        ("pidfile 1\npidfile 2\n", ":2: `pidfile` is already set in line 1"),
        ("drivers [1]", ":1: `drivers` needs quoted strings"),
        ('drivers ["a"\n', ":1: `drivers` needs quoted strings and a closing ]"),
        ('\ndatabase { adr "h" }', ":2: unknown key `database.adr`"),
        ("{ b " * 12, "expected a name"),
        ("a { " * 12, "nested too deeply"),
        ("log loud x", ":1: `log.level` must be one of"),
        ('database { addr "h" }\nredis 1', ":2: `redis` is a section"),
    ],
)
def test_an_error_in_djinns_file_names_the_line(tmp_path, text, words):
    with pytest.raises(ConfigError) as caught:
        load(tmp_path, "djinn-scheduler.conf", text)
    assert words in caught.value.message


@given(st.text(alphabet='ab1 "{}[],#\\\n', max_size=60))
def test_any_text_is_parsed_or_refused(text):
    try:
        tree, _ = compat.parse_conf("x.conf", text)
    except ConfigError as error:
        assert "x.conf:" in error.message
    else:
        assert isinstance(tree, dict)


def test_everbells_own_files_come_first(tmp_path):
    for name in ("djinn-scheduler.conf", "config.yml", "everbell.toml"):
        (tmp_path / name).write_text("")
        assert find_file(tmp_path).name == name


def test_the_flags_of_the_distributed_scheduler(tmp_path):
    assert set(compat.START_FLAGS) == set(FLAGS)
    settings = load_settings(None, {}, compat.settings_from_flags(FLAGS), cwd=tmp_path).settings
    assert settings.database.url == "postgresql://me:p%40ss%2Fword@db.example.com:5433/jobs"
    assert settings.server.port == 9191
    redis = settings.redis
    assert redis.addr == "redis.example.com:6380"
    assert redis.channel == "c"
    assert redis.process_store == "ps"
    assert redis.job_store == "js"
    assert redis.job_processed == "jp"


@pytest.mark.parametrize(
    ("flags", "setting", "value"),
    [
        ({"PGPORT": "1"}, "database.addr", "127.0.0.1:1"),
        ({"PGHOST": "::1"}, "database.addr", "[::1]:5432"),
        ({"PGHOST": "/run/pg", "PGPORT": "5433"}, "database.addr", "/run/pg:5433"),
        ({"REDISHOST": "r"}, "redis.addr", "r:6379"),
        ({"PORT": "0"}, "server.port", "0"),
    ],
)
def test_each_flag_works_alone(flags, setting, value):
    assert compat.settings_from_flags(flags) == {setting: value}


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        ({"PGPORT": "many"}, "--PGPORT is not a port: `many`"),
        ({"REDISPORT": "0"}, "--REDISPORT is not a port"),
        ({"CHANNEL": ""}, "--CHANNEL is empty"),
    ],
)
def test_an_invalid_flag_is_named(flags, words):
    with pytest.raises(ConfigError) as caught:
        compat.settings_from_flags(flags)
    assert words in caught.value.message


@pytest.mark.parametrize("name", ["SCHEDULED_JOBS_EMAIL", "SCEDULED_JOBS_EMAIL"])
def test_the_addresses_of_pgeu_system_get_mail(tmp_path, name):
    file = tmp_path / "everbell.toml"
    file.write_text(f'{name} = "ops@example.com"\nSCHEDULED_JOBS_EMAIL_SENDER = "a@example.com"\n')
    found = load_settings(file, {}, {}).settings.notifications
    assert found.to == ("ops@example.com",)
    assert found.sender == "a@example.com"
