"""`doctor` over directories with one problem each."""

import asyncio
import fcntl
import json
import os
import socket
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import apsw
import psutil
import pytest
from msgspec.structs import replace

from everbell.cli.health import doctor_checks
from everbell.cli.health.doctor import BAD, OK, WARN
from everbell.config.schema import Callbacks, Engine, Server, Settings
from everbell.config.secrets import load_secrets
from everbell.executors.launcher import connection
from everbell.stores.sqlite import SqliteStore
from everbell.telemetry.clock import SystemClock
from everbell.usecases.health.doctor import check_nodes
from support.callers.interfaces import Interfaces
from support.contracts import making
from support.servers.certificates import make_certificates
from support.servers.redis_server import RedisServer

pytestmark = pytest.mark.slow


@pytest.fixture
def cli(cli, monkeypatch):
    monkeypatch.setenv("EVERBELL_SERVER_PORT", "0")
    return cli


def findings(cli, code=0):
    assert cli("doctor", "--json") == code, cli.out
    return [(one["level"], one["what"], one["found"]) for one in json.loads(cli.out)["data"]]


def levels(cli, what, code=0):
    return [level for level, about, _ in findings(cli, code) if about == what]


def change(*statements):
    with closing(sqlite3.connect("everbell.db")) as db:
        for one in statements:
            db.execute(one)
        db.commit()


def test_a_good_directory_has_nothing_bad(cli):
    assert "bad" not in {level for level, _, _ in findings(cli)}
    assert cli("doctor") == 0
    assert "-> `everbell start`" in cli.out


def test_every_unknown_configuration_key_is_reported(cli):
    Path("everbell.toml").write_text("[server]\nprot = 1\n[engine]\npoll = 'x'\n")
    found = findings(cli, code=1)
    assert [level for level, _, _ in found] == ["bad", "bad"]


def test_a_key_that_is_only_in_the_environment_is_not_reported_as_a_file(cli, monkeypatch):
    monkeypatch.setenv("EVERBELL_SECRET_KEY", load_secrets(".").secret_key)
    Path(".everbell").unlink()

    about_secrets = [text for _, what, text in findings(cli) if what == "secrets"]

    assert about_secrets == ["the key is in EVERBELL_SECRET_KEY"]


@pytest.mark.parametrize("problem", ["missing", "readable", "torn", "other"])
def test_secrets(cli, problem):
    path = Path(".everbell")
    if problem == "missing":
        path.unlink()
    elif problem == "readable":
        path.chmod(0o644)
    elif problem == "torn":
        path.write_text("{")
    else:
        assert cli("init", "other") == 0
        path.write_bytes(Path("other/.everbell").read_bytes())
    expected = "warn" if problem == "readable" else "bad"
    assert expected in levels(cli, "secrets", code=0 if problem == "readable" else 1)


def test_a_damaged_database(cli):
    raw = bytearray(Path("everbell.db").read_bytes())
    raw[8192:40960] = b"\xff" * 32768
    Path("everbell.db").write_bytes(raw)
    assert "bad" in levels(cli, "database", code=1)


@pytest.mark.parametrize(("version", "level", "code"), [(99, "bad", 1), (1, "warn", 0)])
def test_schemas_of_other_versions(cli, version, level, code):
    change(f"PRAGMA user_version = {version}")
    change("DELETE FROM meta WHERE key = 'oldest_format'")
    assert levels(cli, "schema", code) == [level]


def test_a_locked_database_is_reported(cli):
    with closing(apsw.Connection("everbell.db")) as db:
        db.execute("BEGIN IMMEDIATE")
        assert levels(cli, "lock", code=1) == ["bad"]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux gets additional locks")
def test_a_writer_that_holds_only_the_write_lock_is_reported(cli):
    with closing(apsw.Connection("everbell.db")) as db:
        db.pragma("user_version")  # opens the log
        with Path("everbell.db-wal").open("rb") as log:
            fcntl.flock(log, fcntl.LOCK_EX)

            assert levels(cli, "lock", code=1) == ["bad"]


def test_only_the_tables_of_another_program_get_a_warning(cli):
    change("CREATE TABLE _litestream_seq (id)", "CREATE TABLE _litestream_lock (id)", "ANALYZE")
    assert levels(cli, "tables") == []

    change("CREATE TABLE apscheduler_jobs (id)")

    [(level, _, text)] = [finding for finding in findings(cli) if finding[1] == "tables"]
    assert level == "warn"
    assert text.endswith(": apscheduler_jobs")


def test_another_programs_database(cli):
    Path("everbell.db").unlink()
    with closing(sqlite3.connect("everbell.db")) as db:
        db.execute("CREATE TABLE t (x)")
    assert "bad" in levels(cli, "database", code=1)


ORPHAN = (
    "INSERT INTO runs (slot_us, job_id, trigger_id, project_id, version, state, cause,"
    " due_us, claimed_us, node) VALUES (1, 1, '', 1, 1, 'claimed', 'schedule', 1, 1, 'x')"
)


@pytest.mark.parametrize(
    ("statement", "word", "level"),
    [
        ("UPDATE jobs SET quarantined = 'torn'", "quarantine", "bad"),
        ("UPDATE jobs SET parked = '3 failures'", "parked", "warn"),
        ("UPDATE jobs SET next_slot_us = 1", "failing", "warn"),
        ("UPDATE jobs SET next_slot_us = NULL", "without a run", "warn"),
        (
            ORPHAN,
            "a node that is gone",
            "warn",
        ),
    ],
)
def test_jobs_with_problems_are_reported(cli, statement, word, level):
    assert cli("job", "create", "nightly", "--cron", "0 3 * * *", "--", "true") == 0
    change(statement)
    found = findings(cli, code=1 if level == "bad" else 0)
    [text] = [text for lvl, what, text in found if what == "jobs" and word in text and lvl == level]
    assert "nightly" in text


def test_a_run_that_takes_much_longer_than_usual(cli):
    assert cli("job", "create", "nightly", "--cron", "0 3 * * *", "--", "true") == 0
    change(
        "INSERT INTO runs (slot_us, job_id, trigger_id, project_id, version, state, cause,"
        " due_us, claimed_us, started_us, node) VALUES"
        " (1, 1, '', 1, 1, 'running', 'schedule', 1, 1, 1000000, 'x')"
    )
    [(level, _, text)] = [one for one in findings(cli) if one[1] == "long run"]
    assert level == "warn"
    assert text.startswith("`nightly` has been running for ")
    assert "(no success is known)" in text
    assert cli("doctor") == 0
    assert "cancel it: `everbell run cancel 1-1`" in cli.out
    assert cli("status") == 0
    assert "long     1\n  `nightly` has been running for " in cli.out
    assert "cancel it: everbell run cancel 1-1" in cli.out


def test_a_hold_is_reported(cli):
    assert cli("hold", "all", "--reason", "moving") == 0
    assert any("everything (moving)" in text for _, what, text in findings(cli) if what == "jobs")


def test_scripts_without_their_interpreter(cli):
    Path("s.rb").write_text("puts 1")
    words = ["--script", "s.rb", "--interpreter", "sh"]
    assert cli("job", "create", "s", "--every", "1h", *words) == 0
    change("UPDATE definitions SET definition = replace(definition, '\"sh\"', '\"ruby\"')")
    found = findings(cli, code=1)
    assert any("`ruby`" in text for level, what, text in found if what == "interpreters")


def node(state="up", ahead_s=0.0, lease_s=60.0):
    now = SystemClock().now_us()
    beat, lease = now + int(ahead_s * 1e6), now + int(lease_s * 1e6)
    return (
        "INSERT INTO nodes (id, name, host, pid, version, started_us, heartbeat_us,"
        " lease_until_us, state, workers, running, queued, rss_bytes, cpu_percent, address)"
        f" VALUES ('n', 'web1', 'h', {os.getpid()}, '1', 1, {beat}, {lease}, '{state}',"
        " 9, 0, 0, 0, 0.0, 'http://127.0.0.1:1')"
    )


def test_nodes_alive_ahead_and_dead(cli):
    change(node(ahead_s=30))
    found = findings(cli, code=1)
    assert ("ok", "nodes", "1 up: web1 (up)") in found
    assert any("ahead of this machine" in text for _, what, text in found if what == "clock")
    change("UPDATE nodes SET state = 'dead', heartbeat_us = 1")
    assert levels(cli, "nodes") == ["warn", "warn"]
    change("DELETE FROM nodes", node(state="throttled"))
    assert any("starts no new runs" in text for _, _, text in findings(cli))


def test_a_port_that_is_taken(cli, monkeypatch):
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        other.listen()
        monkeypatch.setenv("EVERBELL_SERVER_PORT", str(other.getsockname()[1]))
        assert levels(cli, "port", code=1) == ["bad"]


def test_a_store_in_memory_and_a_server_elsewhere(bare_cli, monkeypatch):
    monkeypatch.setenv("EVERBELL_SERVER_PORT", "0")
    monkeypatch.setenv("EVERBELL_DATABASE_URL", "memory:")
    assert "warn" in levels(bare_cli, "database", code=1)
    assert bare_cli("doctor", "--server", "http://127.0.0.1:1") == 2
    monkeypatch.setenv("EVERBELL_SERVER", "http://127.0.0.1:1")
    assert bare_cli("doctor") == 1
    assert f"note: `doctor` works on {Path.cwd()}, not on EVERBELL_SERVER" in bare_cli.err


def test_a_configuration_with_passwords_that_others_may_read(cli, monkeypatch):
    path = Path("everbell.toml")
    path.write_text('[redis]\npassword = "x"\n[crypto]\nsalt = "y"\n')
    path.chmod(0o644)
    [finding] = [found for _, what, found in findings(cli) if "other users can read" in found]
    assert finding.endswith("which contains redis.password and crypto.salt")
    path.chmod(0o600)
    assert not [found for _, _, found in findings(cli) if "other users can read" in found]
    path.write_text("")
    path.chmod(0o644)
    monkeypatch.setenv("EVERBELL_REDIS_PASSWORD", "x")
    assert not [found for _, _, found in findings(cli) if "other users can read" in found]


def test_credentials_that_lost_something_by_the_upgrade_are_listed(cli):
    assert cli("project", "create", "beta") == 0
    for name in ("ci", "viewer"):
        scope = "read" if name == "viewer" else "write"
        assert (
            cli("credential", "create", "--name", name, "--project", "beta", "--scope", scope) == 0
        )
    assert cli("job", "create", "backup", "--project", "beta", "--", "true") == 0
    assert levels(cli, "credentials") == [], "made since the upgrade"
    change("UPDATE meta SET value = '9' WHERE key = 'credentials_before_exec'")
    [text] = [found for _, what, found in findings(cli) if what == "credentials"]
    assert text.endswith(": ci")
    assert cli("credential", "revoke", "ci", "--yes") == 0
    assert levels(cli, "credentials") == []


def test_commands_that_can_read_the_secrets_of_the_node(cli, monkeypatch):
    assert levels(cli, "commands") == ["warn"]
    monkeypatch.setenv("EVERBELL_EXECUTION_USER", "nobody")
    assert levels(cli, "commands") == ["ok"]
    monkeypatch.setenv("EVERBELL_EXECUTION_USER", "absent-user")
    assert levels(cli, "commands", code=1) == ["bad"]


def test_the_users_that_running_nodes_use_are_reported(cli, monkeypatch):
    """The environment of `doctor` may be another one than that of the nodes."""
    Path("mine").write_text("0 1 * * * true\n")
    assert cli("import", "crontab", "mine") == 0
    change(node(), "UPDATE nodes SET labels = 'user=everbell commands=nobody'")
    found = findings(cli)
    assert ("ok", "commands", "run as nobody, isolated from the node") in found
    assert any("don't run as the user of their crontab" in text for _, _, text in found)
    monkeypatch.setenv("EVERBELL_EXECUTION_USER", "nobody")
    change("UPDATE nodes SET labels = 'user=everbell'")
    assert levels(cli, "commands") == ["warn"]
    assert cli("job", "edit", "true", "--user", "root") == 0
    change("UPDATE nodes SET labels = 'user=root commands=per-project'")
    text = "run as a separate user for each project; jobs that name a user run as that user: root"
    assert ("ok", "commands", text) in findings(cli)
    assert levels(cli, "jobs") == ["ok"]


def test_a_database_that_others_may_read(cli):
    assert levels(cli, "database") == ["ok"]
    Path("everbell.db").chmod(0o644)
    assert levels(cli, "database") == ["ok", "warn"]


# --- what only a broken machine shows ------------------------------------------------------------


def test_disks(monkeypatch, tmp_path):
    usage = type("U", (), {"free": 1, "total": 10**12})
    monkeypatch.setattr(doctor_checks.shutil, "disk_usage", lambda _: usage)
    part = type("P", (), {"mountpoint": "/", "fstype": "nfs4"})
    monkeypatch.setattr(psutil, "disk_partitions", lambda **_: [part])
    found = list(doctor_checks.disk(tmp_path / "x.db"))
    assert [one.level for one in found] == ["bad", "bad"]
    usage.free = 10**9 * 2
    assert next(iter(doctor_checks.disk(tmp_path / "x.db"))).level == "warn"


def test_clocks(monkeypatch, tmp_path):
    monkeypatch.setattr(SystemClock, "now_us", lambda self: 1_000_000)
    found = [one.found for one in doctor_checks.clocks(tmp_path)]
    assert any("file system's clock differs" in text for text in found)
    assert any("the clock shows the year 1970" in text for text in found)
    assert next(iter(doctor_checks.clocks(tmp_path / "none"))).level == "bad"


def test_open_files_and_shared_servers():
    many = Settings(engine=Engine(max_workers=100_000_000))
    assert next(iter(doctor_checks.descriptors(many, ()))).level == "warn"
    shared = Settings(server=Server(host="0.0.0.0"))
    assert [one.level for one in doctor_checks.callbacks(shared)] == ["warn"]
    behind_proxy = Settings(server=Server(trusted_proxies=("127.0.0.1",)))
    assert [one.level for one in doctor_checks.callbacks(behind_proxy)] == ["warn"]
    strict = Settings(server=Server(host="0.0.0.0"), callbacks=Callbacks(private_addresses="deny"))
    assert [one.level for one in doctor_checks.callbacks(strict)] == ["ok"]


def test_zone_data_of_the_system_and_of_the_package(monkeypatch, tmp_path):
    import zoneinfo

    monkeypatch.setattr(zoneinfo, "TZPATH", ())
    assert "package tzdata" in doctor_checks.zones().found
    (tmp_path / "UTC").write_text("")
    (tmp_path / "tzdata.zi").write_text("# version 1999a\n")
    monkeypatch.setattr(zoneinfo, "TZPATH", (str(tmp_path),))
    assert doctor_checks.zones().level == "warn"


def test_redis_is_asked(cli, redis_server, monkeypatch):
    assert levels(cli, "redis") == []
    monkeypatch.setenv("EVERBELL_REDIS_ADDR", redis_server.addr)
    assert levels(cli, "redis") == ["ok"]
    monkeypatch.setenv("EVERBELL_REDIS_PASSWORD", "wrong-word")
    assert cli("doctor") == 1
    assert "redis.password" in cli.out
    assert "wrong-word" not in cli.out


def redis_level(cli):
    cli("doctor", "--json")
    [finding] = [found for found in json.loads(cli.out)["data"] if found["what"] == "redis"]
    return finding["level"]


@pytest.fixture
def own_redis(monkeypatch):
    server = RedisServer()
    monkeypatch.setenv("EVERBELL_REDIS_ADDR", server.addr)
    yield server
    server.close()


@pytest.mark.requires("redis-server")
@pytest.mark.parametrize(
    ("command", "without_queues", "with_queues"),
    [
        ("CONFIG SET maxmemory-policy allkeys-lru", OK, WARN),
        ("CONFIG SET maxmemory-policy volatile-lru", OK, OK),
        ("ACL SETUSER default -@all", BAD, BAD),
        ("ACL SETUSER default -@write", BAD, BAD),
        ("ACL SETUSER default resetkeys ~everbell:*", OK, BAD),
        ("ACL SETUSER default -@all +@stream +@read +@write +@pubsub +eval +ping +select", OK, OK),
    ],
)
def test_redis_must_fit_the_work(cli, own_redis, monkeypatch, command, without_queues, with_queues):
    own_redis.command("CONFIG", "SET", "maxmemory", "100mb")
    own_redis.command(*command.split())
    assert redis_level(cli) == without_queues
    monkeypatch.setenv("EVERBELL_QUEUES_DRIVERS", "docker")
    assert redis_level(cli) == with_queues


def test_the_encryption_of_the_api(cli, monkeypatch):
    assert levels(cli, "tls") == []
    monkeypatch.setenv("EVERBELL_SERVER_HOST", "0.0.0.0")
    monkeypatch.setattr(
        "everbell.serving.server.listen", lambda _: socket.socket()
    )  # binds nothing
    assert levels(cli, "tls") == ["warn"]
    make_certificates(Path())
    monkeypatch.setenv("EVERBELL_SERVER_TLS_CERT", "server.pem")
    monkeypatch.setenv("EVERBELL_SERVER_TLS_KEY", "server.key")
    assert ("warn", "tls", "the certificate expires in 2 days") in findings(cli)
    monkeypatch.setenv("EVERBELL_SERVER_TLS_KEY", "node.key")
    assert levels(cli, "tls", code=1) == ["bad"]


def test_a_job_is_stalled_by_a_bad_server_only_if_its_machine_is_up(cli):
    async def start_node():
        store = await SqliteStore.open(Path("everbell.db"))
        lease = SystemClock().now_us() + 60_000_000
        await store.heartbeat(making.node(lease=lease, labels=("host=web1",)))
        await store.close()

    for host in ("web1", "laptop"):
        options = ("--every", "1s", "--run-on", f"host={host}")
        assert cli("job", "create", f"on-{host}", *options, "--", "true") == 0
    asyncio.run(start_node())
    change("UPDATE jobs SET next_slot_us = 1")
    said = findings(cli, code=1)
    stalled = [(level, text.split("`")[1]) for level, what, text in said if what == "stalled"]
    assert stalled == [("bad", "on-web1"), ("warn", "on-laptop")]
    found = [one for one in said if one[1] in {"jobs", "machines"}]
    assert found == [
        ("warn", "jobs", "2 failing: on-web1, on-laptop"),
        (
            "warn",
            "machines",
            "job `on-laptop` can't run: no running node has the label `host=laptop`",
        ),
    ]


@pytest.mark.parametrize(("version", "is_named"), [("3.51.2", True), ("3.51.3", False)])
def test_a_sqlite_that_can_lose_commits_is_named(cli, monkeypatch, version, is_named):
    monkeypatch.setattr(apsw, "sqlite_lib_version", lambda: version)
    assert any(f"SQLite {version}" in found for _, _, found in findings(cli)) == is_named


def test_a_real_command_is_started(cli, monkeypatch):
    assert levels(cli, "launcher") == ["ok"]
    broken = "import os; os.pipe = lambda p=[os.pipe]: p.pop()(); "  # works only once
    monkeypatch.setattr(connection, "PROGRAM", broken + connection.PROGRAM)
    [found] = [it for it in findings(cli, 1) if it[1] == "launcher"]
    assert found[0] == "bad"
    assert "IndexError: pop from empty list" in found[2]


def test_a_node_that_a_full_disk_has_silenced_is_not_called_crashed(cli, monkeypatch):
    assert cli("job", "create", "tick", "--", "true") == 0
    assert cli("job", "run", "tick") == 0
    with Interfaces(cli, ()) as interfaces:
        interfaces.run(
            interfaces.services.store.heartbeat(
                replace(making.node(), lease_until_us=1, heartbeat_us=0)
            )
        )
    usage = type("Usage", (), {"free": 0, "total": 10**9})
    monkeypatch.setattr(doctor_checks.shutil, "disk_usage", lambda _: usage)
    for words in (["doctor"], ["why", "tick"]):
        cli(*words)
        assert "disk space. Fix that first" in cli.out + cli.err
        assert "crashed" not in cli.out


def test_an_old_cryptography_matters_only_where_people_have_passwords(cli, monkeypatch):
    monkeypatch.setattr("cryptography.__version__", "45.0.1")
    assert levels(cli, "sign-in") == []
    assert cli("person", "invite", "sam", "--role", "viewer") == 0, cli.err
    assert levels(cli, "sign-in") == ["warn"]
    assert "cryptography>=50" in cli.out
    monkeypatch.setattr("cryptography.__version__", "50.0.0")
    assert levels(cli, "sign-in") == []
    monkeypatch.setattr("cryptography.__version__", "49.0.0")
    assert cli("person", "remove", "sam", "--yes") == 0, cli.err
    assert levels(cli, "sign-in") == []


def test_a_node_of_another_machine_says_nothing_about_this_one(cli, monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as listener, Interfaces(cli, ()) as interfaces:
        port = listener.getsockname()[1]
        monkeypatch.setenv("EVERBELL_SERVER_PORT", str(port))
        lease = SystemClock().now_us() + 3_600_000_000
        node = making.node(lease=lease, host="far", pid=os.getpid(), address=f"http://far:{port}")
        interfaces.run(interfaces.services.store.heartbeat(replace(node, heartbeat_us=1)))
        said = {what: (level, text) for level, what, text in findings(cli, code=1)}
    assert said["port"][0] == "bad"
    assert "(here)" in said["open files"][1]


def test_only_scripts_that_can_run_here_need_their_interpreter_here(cli):
    settings = '[node]\nhost = "web1"\n[execution.interpreters]\nruby = "no-such-ruby"\n'
    Path("everbell.toml").write_text(settings)
    Path("script").write_text("puts 1")
    script = ("--script", "script", "--interpreter", "ruby")
    assert cli("job", "create", "far", *script, "--run-on", "host=web2") == 0
    assert levels(cli, "interpreters") == ["ok"]
    assert cli("job", "create", "near", *script, "--run-on", "host=web1") == 0
    assert levels(cli, "interpreters", code=1) == ["bad", "ok"]


def test_an_old_crash_is_not_called_recent():
    node = making.node()
    *_, finding = check_nodes([node], node.heartbeat_us + 48 * 3_600_000_000)
    assert finding.found == "1 crashed or were killed: n1"


def test_the_url_of_a_monitor_counts_as_a_secret(cli):
    path = Path("everbell.toml")
    path.write_text('[notifications]\nheartbeat_url = "http://127.0.0.1:1/token"\n')
    path.chmod(0o644)
    assert levels(cli, "configuration") == ["ok", "warn"]


@pytest.mark.parametrize("command", ["status", "doctor"])
def test_an_expiring_key_is_named_without_changing_the_exit_code(cli, command):
    assert cli("credential", "create", "--name", "deploy-key", "--expires-in", "2d") == 0
    change("UPDATE credentials SET created_us = 1")

    assert cli(command) == 0

    assert "deploy-key" in cli.out


@pytest.mark.parametrize(("version", "warnings"), [("9.3.19", 1), ("10.2.7", 0)])
def test_a_risky_version_of_rqlite_is_named(cli, monkeypatch, version, warnings):
    Path("rqlited").write_text(f"#!/bin/sh\necho rqlited v{version} linux")
    Path("rqlited").chmod(0o755)
    Path("everbell.toml").write_text(
        '[cluster]\nmembers = ["127.0.0.1:7071"]\naddress = "127.0.0.1:7071"\nprogram = "./rqlited"'
    )
    monkeypatch.setattr("everbell.cli.health.doctor._database", lambda _loaded: [])

    texts = [text for _, what, text in findings(cli) if what == "rqlite"]

    assert [version in text for text in texts] == [True] * warnings
