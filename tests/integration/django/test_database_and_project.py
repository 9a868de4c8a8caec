"""Each entry point of a Django project uses its database, and leaves other projects alone."""

import asyncio
import socket
from types import SimpleNamespace

import pytest
from django.core.management import call_command
from django.test import override_settings

from everbell.config.secrets import Secrets, create_secrets
from everbell.domain.errors import DatabaseMissing
from support.shop import shop_in

JOB = {"command": "clearsessions", "schedule": "@daily"}
KEY = "a-secret-key-from-the-environment"


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with shop_in(tmp_path):
        yield tmp_path


def deploy(*job_names):
    """Store these jobs as `migrate` does, and return the names of those that it has disabled."""
    from everbell.django.registry import ProjectJobs

    with override_settings(SCHEDULED_JOBS=dict.fromkeys(job_names, JOB)):
        return asyncio.run(ProjectJobs().register()).retired


def use_database(monkeypatch, vendor, **settings):
    from everbell.django import conf, sharing

    unset = {"NAME": "", "USER": "", "PASSWORD": "", "HOST": "", "PORT": "", "OPTIONS": {}}
    connection = SimpleNamespace(vendor=vendor, settings_dict=unset | settings)
    monkeypatch.setattr(conf, "connection", connection)
    monkeypatch.setattr(sharing, "connection", connection)


def test_init_uses_the_database_of_the_settings_and_writes_no_files(home, capsys):
    with override_settings(EVERBELL={"database.url": "sqlite:///jobs.db"}):
        call_command("everbell", "init")
        assert "api_secret" in capsys.readouterr().out
        call_command("everbell", "init")
        call_command("everbell", "job", "list")
    assert "clear-sessions" in capsys.readouterr().out
    assert {path.name.partition("-")[0] for path in home.iterdir()} == {"jobs.db"}


def test_a_command_says_when_it_writes_to_default_instead_of_the_project(home, capsys):
    (home / "token").write_text("a secret value")
    (home / "jobs.toml").write_text(
        '[[jobs]]\nname = "applied"\naction = {kind = "command", argv = ["true"]}\n'
    )

    def is_noted(*words):
        call_command("everbell", *words)
        return "add --project shop" in capsys.readouterr().err

    with override_settings(EVERBELL={"project": "shop"}):
        deploy("digest")
        for words in (
            ["secret", "set", "TOKEN", "--file", "token"],
            ["limit", "set", "mail", "2"],
            ["job", "create", "backup", "--external", "--schedule", "@daily"],
            ["apply", "-f", "jobs.toml"],
        ):
            assert is_noted(*words), words
            assert not is_noted(*words, "--project", "shop"), words
        assert not is_noted("job", "disable", "digest")
        assert not is_noted("limit", "set", "mail", "2", "--project", "default")


@pytest.mark.parametrize(
    ("vendor", "first", "second"),
    [
        ("sqlite", {"NAME": "db.one"}, {"NAME": "db.two"}),
        ("postgresql", {}, {"OPTIONS": {"options": "-c search_path=blog,\\ public"}}),
    ],
)
def test_projects_that_share_a_database_keep_each_others_jobs(
    vendor, first, second, monkeypatch, caplog
):
    from everbell.django.registry import ProjectJobs

    monkeypatch.setenv("EVERBELL_DATABASE_URL", "sqlite:///shared.db")
    use_database(monkeypatch, vendor, **first)
    deploy("first", "old")
    assert '"project"' not in caplog.text

    use_database(monkeypatch, vendor, **second)
    assert deploy("second") == ()
    assert '"project": "NAME"' in caplog.text
    assert asyncio.run(ProjectJobs().compare()).retired == ()

    use_database(monkeypatch, vendor, **first)
    assert deploy("first") == ("old",)

    use_database(monkeypatch, vendor, **second)
    with override_settings(EVERBELL={"project": "default"}):
        assert deploy("second") == ("first",)


def test_a_service_names_the_database_unless_the_jobs_are_elsewhere(
    home, postgres_server, monkeypatch, caplog
):
    import psycopg

    from everbell.django import conf, pg_service
    from everbell.domain.errors import StoreUnavailable

    def execute(database, statement):
        address = f"host=127.0.0.1 port={postgres_server.port} user=postgres dbname={database}"
        with psycopg.connect(address, autocommit=True) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchone()[0] if cursor.description else None

    def has_tables(database):
        return execute(database, "SELECT count(*) FROM pg_tables WHERE tablename = 'meta'") > 0

    def start_process(role, database, port=postgres_server.port):
        service = f"[shop]\nhost=127.0.0.1\nport={port}\nuser={role}\ndbname={database}\n"
        (home / "services").write_text(service)
        monkeypatch.setattr(pg_service, "_urls_in_use", {})
        monkeypatch.setattr("everbell.django.client._secrets", {})

    monkeypatch.setenv("PGSERVICEFILE", str(home / "services"))
    use_database(monkeypatch, "postgresql", OPTIONS={"service": "shop"})
    role = postgres_server.new_database()  # the role has a database with its name
    for name in (role, f"{role}_alone"):
        execute(role, f'CREATE ROLE "{name}" LOGIN SUPERUSER')

    new_database = postgres_server.new_database()
    start_process(f"{role}_alone", new_database)
    deploy("digest")
    assert has_tables(new_database)

    unused_database = postgres_server.new_database()
    start_process(role, unused_database)
    with monkeypatch.context() as earlier_version:
        earlier_version.setattr(conf, "_is_named_by_service", lambda: False)
        deploy("old")
    assert deploy() == ("old",)
    assert not has_tables(unused_database)
    assert "stay in the database with the name of the PostgreSQL role" in caplog.text

    start_process(role, new_database)
    assert deploy() == ("digest",)

    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        start_process(role, unused_database, not_listening.getsockname()[1])
        conf.load(may_connect=False)
        with pytest.raises(StoreUnavailable):
            conf.load()


def test_the_result_of_a_waiting_task_is_read_from_the_primary():
    from support.shop.tasks import add

    call_command("migrate", "everbell", verbosity=0)
    result = add.enqueue(1, 2)
    router = SimpleNamespace(db_for_read=lambda *_, **__: "a replica that can't be read")
    with override_settings(DATABASE_ROUTERS=[router]):
        result.refresh()
    assert result.status == "READY"


@pytest.mark.parametrize("entries", [{}, {"project": "shop"}, {"database.url": "sqlite:///a.db"}])
def test_the_first_migrate_works_with_a_key_in_the_environment(entries, monkeypatch, capsys):
    monkeypatch.setenv("EVERBELL_SECRET_KEY", KEY)
    use_database(monkeypatch, "sqlite", NAME="new.sqlite3")

    with override_settings(EVERBELL=entries):
        deploy("first-job")
        call_command("everbell", "job", "list")

    assert "first-job" in capsys.readouterr().out


def test_with_a_key_migrate_creates_tables_only_in_its_own_database(postgres_server, monkeypatch):
    monkeypatch.setenv("EVERBELL_SECRET_KEY", KEY)
    server = {"HOST": "127.0.0.1", "PORT": postgres_server.port, "USER": "postgres"}
    use_database(monkeypatch, "postgresql", NAME=postgres_server.new_database(), **server)
    cluster_url = postgres_server.url(postgres_server.new_database())
    shared = {"database.url": cluster_url, "project": "shop"}

    deploy("digest")

    assert deploy() == ("digest",)
    with override_settings(EVERBELL=shared), pytest.raises(DatabaseMissing):
        deploy("digest")


def test_migrate_does_not_replace_the_lost_database_of_a_secrets_file(home):
    url = f"sqlite:///{home}/lost.db"
    create_secrets(home, Secrets(secret_key=KEY, databases={url: "an id"}))

    with override_settings(EVERBELL={"database.url": url}), pytest.raises(DatabaseMissing):
        deploy("digest")


def test_an_alert_can_use_the_projects_mail(capfd, monkeypatch):
    monkeypatch.setattr("everbell.executors.notify.mail.SENDMAIL", "/nowhere/sendmail")
    deploy()

    call_command("everbell", "alert", "create", "ops", "--to", "ops@example.com")

    assert "ops" in capfd.readouterr().out


def test_a_backup_names_the_key_that_the_project_has(capfd):
    deploy()

    call_command("everbell", "backup", "copy.db")

    said = capfd.readouterr().err
    assert "SECRET_KEY" in said
    assert ".everbell" not in said
