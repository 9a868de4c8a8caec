"""Each entry point of a Django project uses its database, and leaves other projects alone.

Each test starts in an empty directory, `home`. A deployment disables the stored jobs that are no
longer in its code, so `deploy() == ("old",)` shows that it has used the database that has `old`.
"""

import asyncio
import socket
from types import SimpleNamespace
from unittest.mock import patch
from uuid import uuid4

import pytest
from django.core.management import CommandError, call_command
from django.test import override_settings

from everbell.config.secrets import Secrets, create_secrets
from everbell.domain.errors import ConfigError, DatabaseMissing, StoreUnavailable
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
    """Let Everbell see these settings as the project's `DATABASES["default"]`."""
    from everbell.django import conf, sharing

    unset = {"NAME": "", "USER": "", "PASSWORD": "", "HOST": "", "PORT": "", "OPTIONS": {}}
    connection = SimpleNamespace(vendor=vendor, settings_dict=unset | settings)
    monkeypatch.setattr(conf, "connection", connection)
    monkeypatch.setattr(sharing, "connection", connection)


def test_a_repeated_option_is_refused_before_the_command_runs(home):
    with pytest.raises(CommandError) as refusal:
        call_command("everbell", "init", "--output", "json", "--output", "yaml")

    assert refusal.value.returncode == 2
    assert not list(home.iterdir())


def test_init_uses_the_database_of_the_settings_and_writes_no_files(home, capsys):
    with override_settings(EVERBELL={"database.url": "sqlite:///jobs.db"}):
        call_command("everbell", "init")
        assert "api_secret" in capsys.readouterr().out

        call_command("everbell", "init")  # a second time does no harm
        call_command("everbell", "job", "list")
        assert "clear-sessions" in capsys.readouterr().out

    names_without_sqlite_suffix = {path.name.partition("-")[0] for path in home.iterdir()}
    assert names_without_sqlite_suffix == {"jobs.db"}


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

        # These commands write to the project `default`, unless they name another one.
        for words in (
            ["secret", "set", "TOKEN", "--file", "token"],
            ["limit", "set", "mail", "2"],
            ["job", "create", "backup", "--external", "--schedule", "@daily"],
            ["apply", "-f", "jobs.toml"],
        ):
            assert is_noted(*words), words
            assert not is_noted(*words, "--project", "shop"), words

        # A command for an existing job needs no note, nor does an explicit `default`.
        assert not is_noted("job", "disable", "digest")
        assert not is_noted("limit", "set", "mail", "2", "--project", "default")


# --- two Django projects, a shop and a blog, that share Everbell's database by accident -----------

DATABASE_SETTINGS = {
    "sqlite": {"shop": {"NAME": "db.one"}, "blog": {"NAME": "db.two"}},
    "postgresql": {"shop": {}, "blog": {"OPTIONS": {"options": "-c search_path=blog,\\ public"}}},
}


@pytest.fixture(params=["sqlite", "postgresql"])
def switch_to(request, monkeypatch):
    """Return a function that makes this process the shop or the blog."""
    vendor = request.param
    monkeypatch.setenv("EVERBELL_DATABASE_URL", "sqlite:///shared.db")
    return lambda project: use_database(monkeypatch, vendor, **DATABASE_SETTINGS[vendor][project])


def test_the_second_project_is_refused_and_changes_no_job(switch_to):
    switch_to("shop")
    deploy("orders")

    switch_to("blog")
    with pytest.raises(ConfigError, match="another Django project"):
        deploy("posts")

    switch_to("shop")
    assert deploy() == ("orders",)


def test_a_second_project_that_names_itself_default_takes_over_all_jobs(switch_to):
    """With this setting, a user says that it is the same project, whose database has changed."""
    switch_to("shop")
    deploy("orders")
    switch_to("blog")

    with override_settings(EVERBELL={"project": "default"}):
        disabled = deploy("posts")

    assert disabled == ("orders",)


# --- a project that names its PostgreSQL database only in a service file --------------------------
# Everbell before 1.5 ignored the service's database, and used the one with the name of the role.


@pytest.fixture
def start_process(home, postgres_server, monkeypatch):
    """Return a function that writes the service file, and empties the caches of this process."""
    monkeypatch.setenv("PGSERVICEFILE", str(home / "services"))
    use_database(monkeypatch, "postgresql", OPTIONS={"service": "shop"})

    def start(role, database, port=postgres_server.port):
        service = f"[shop]\nhost=127.0.0.1\nport={port}\nuser={role}\ndbname={database}\n"
        (home / "services").write_text(service)
        monkeypatch.setattr("everbell.django.pg_service._urls_in_use", {})
        monkeypatch.setattr("everbell.django.client._secrets", {})

    return start


def new_role(server, name):
    server.sql(f'CREATE ROLE "{name}" LOGIN SUPERUSER')
    return name


def role_with_database(server):
    return new_role(server, name=server.new_database())


def role_without_database(server):
    return new_role(server, name=f"role_{uuid4().hex}")


def has_everbell_tables(server, database):
    import psycopg

    address = f"host=127.0.0.1 port={server.port} user=postgres dbname={database}"
    with psycopg.connect(address, autocommit=True) as connection:
        cursor = connection.execute("SELECT count(*) FROM pg_tables WHERE tablename = 'meta'")
        return cursor.fetchone()[0] > 0


def deploy_before_1_5(*job_names):
    """Store jobs in the role's database."""
    with patch("everbell.django.conf._is_named_by_service", return_value=False):
        deploy(*job_names)


def test_a_new_project_uses_the_database_of_the_service(postgres_server, start_process):
    service_database = postgres_server.new_database()
    start_process(role_without_database(postgres_server), service_database)

    deploy("digest")

    assert has_everbell_tables(postgres_server, service_database)


def test_jobs_in_the_database_of_the_role_stay_there(postgres_server, start_process, caplog):
    service_database = postgres_server.new_database()
    start_process(role_with_database(postgres_server), service_database)
    deploy_before_1_5("old")

    assert deploy() == ("old",)
    assert not has_everbell_tables(postgres_server, service_database)
    assert "stay in the database with the name of the PostgreSQL role" in caplog.text


def test_the_database_of_the_service_wins_if_both_have_jobs(postgres_server, start_process):
    service_database = postgres_server.new_database()
    start_process(role_without_database(postgres_server), service_database)
    deploy("of-service")
    start_process(role_with_database(postgres_server), service_database)
    deploy_before_1_5("of-role")

    assert deploy() == ("of-service",)


def test_no_database_is_guessed_while_the_server_of_the_service_is_down(start_process):
    from everbell.django import conf

    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        _, closed_port = not_listening.getsockname()
        start_process("shop", "shop", closed_port)

        conf.load(may_connect=False)  # only checks the settings, so it works
        with pytest.raises(StoreUnavailable):
            conf.load()


# --- replicas, keys and mail ----------------------------------------------------------------------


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

    # The project's own database gets its tables, and keeps the job.
    deploy("digest")
    assert deploy() == ("digest",)

    # An empty database that `database.url` names doesn't.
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
