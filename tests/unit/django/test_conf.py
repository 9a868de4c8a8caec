"""Which database and settings Everbell uses in a Django project."""

from types import SimpleNamespace

import pytest
from django.core.management import CommandError, call_command
from django.test import override_settings

from everbell.domain.errors import ConfigError, DatabaseMissing
from support.shop import shop_in


@pytest.fixture(autouse=True, scope="module")
def shop(tmp_path_factory):
    with shop_in(tmp_path_factory.mktemp("shop")):
        yield


POSTGRES = {"NAME": "shop", "USER": "", "PASSWORD": "", "HOST": "", "PORT": "", "OPTIONS": {}}


@pytest.mark.parametrize(
    ("own", "url"),
    [
        ({}, "postgresql:///shop"),
        ({"HOST": "db", "PORT": 5433, "USER": "web"}, "postgresql://web@/shop?host=db&port=5433"),
        (
            {"HOST": "/var/run/postgresql", "USER": "a b", "PASSWORD": "p@/:?"},
            "postgresql://a%20b:p%40%2F%3A%3F@/shop?host=/var/run/postgresql",
        ),
        (
            {"OPTIONS": {"sslmode": "require", "pool": True, "service": "main"}, "NAME": None},
            "postgresql://?service=main&sslmode=require",
        ),
    ],
)
def test_the_projects_own_postgresql_is_used(own, url, monkeypatch):
    from everbell.django import conf

    connection = SimpleNamespace(vendor="postgresql", settings_dict={**POSTGRES, **own})
    monkeypatch.setattr(conf, "connection", connection)
    assert conf.database_url() == url


def test_the_jobs_are_in_a_file_beside_an_sqlite_database():
    from django.conf import settings

    from everbell.django import conf

    loaded = conf.load()
    assert loaded.settings.database.url == f"sqlite:///{settings.BASE_DIR}/db-everbell.sqlite3"
    assert loaded.settings.node.labels == ("app=django",)
    assert loaded.settings.engine.max_workers == conf.WORKERS


def test_explicit_settings_and_the_environment_win(monkeypatch):
    from everbell.django import conf

    monkeypatch.setenv("EVERBELL_ENGINE_MAX_WORKERS", "3")
    with override_settings(EVERBELL={"engine.history_days": 7, "database.url": "sqlite:///a.db"}):
        found = conf.load().settings
    assert found.engine.history_days == 7
    assert found.engine.max_workers == 3
    assert found.database.url == "sqlite:///a.db"


def test_a_database_for_several_projects_needs_a_name_for_this_one():
    from everbell.django import conf

    shared = {"database.url": "postgresql://db/cron"}
    with override_settings(EVERBELL=shared), pytest.raises(ConfigError) as caught:
        conf.load()
    assert '"project"' in caught.value.hint
    with override_settings(EVERBELL={**shared, "project": "shop"}):
        assert conf.load().settings.node.labels == ("app=django-shop",)


def test_unknown_settings_are_explained_by_a_check():
    from everbell.django.checks import check_jobs

    with override_settings(EVERBELL={"engine.max_worker": 3}):
        found = [(one.msg, one.hint) for one in check_jobs()]
    assert found == [
        ("EVERBELL: unknown key `engine.max_worker`", "did you mean `engine.max_workers`?")
    ]


def test_a_wrong_mail_address_is_explained():
    from everbell.django.checks import check_jobs

    with override_settings(SCHEDULED_JOBS_EMAIL="a@example.com, b@example.com"):
        assert [one.id for one in check_jobs()] == ["everbell.E003"]


def test_a_runner_of_another_application_is_explained(monkeypatch):
    from everbell.django import checks

    monkeypatch.setattr(checks, "get_commands", lambda: {checks.RUNNER: "shop.scheduler"})
    (found,) = [one for one in checks.check_jobs() if one.id == "everbell.W001"]
    assert "shop.scheduler" in found.msg
    assert "INSTALLED_APPS" in found.hint


def test_a_missing_database_names_the_command_that_creates_it():
    from everbell.django.client import connect

    with pytest.raises(DatabaseMissing) as caught, connect():
        pass
    mount_first = "if its disk isn't mounted, mount it; otherwise `manage.py migrate` creates it"
    assert caught.value.hint == mount_first


def test_the_addresses_of_pgeu_system_are_used():
    from everbell.django import conf

    with override_settings(
        SCHEDULED_JOBS_EMAIL="a@example.com", SCHEDULED_JOBS_EMAIL_SENDER="b@c.org"
    ):
        assert conf.mail_to() == ("a@example.com",)
        assert conf.load().settings.notifications.sender == "b@c.org"


@pytest.mark.parametrize("name", ["EVERBELL", "SCHEDULED_JOBS", "SCHEDULED_JOBS_EMAIL"])
def test_a_setting_of_the_wrong_type_is_one_error(name):
    from everbell.django.checks import check_jobs

    with override_settings(**{name: 5}):
        (found,) = check_jobs()
    assert found.msg.startswith(f"the setting {name} must be ")


def test_the_command_line_explains_a_missing_database(capsys):
    with pytest.raises(CommandError) as failed:
        call_command("everbell", "job", "list")
    assert failed.value.returncode == 2
    assert "`manage.py migrate` creates it" in capsys.readouterr().err


def test_the_jobs_of_tasks_belong_to_the_named_project():
    from support.shop.tasks import add

    with override_settings(EVERBELL={"project": "shop"}):
        assert add.get_backend().job(add.module_path).project == "shop"


@pytest.fixture
def platform_variables(monkeypatch):
    for name, value in {"PGHOST": "db", "REDISHOST": "cache", "PORT": "8000"}.items():
        monkeypatch.setenv(name, value)


@pytest.mark.parametrize("entries", [{}, {"database.url": "sqlite:///new.db"}])
def test_pghost_with_redishost_changes_no_setting(entries, request):
    from everbell.django import conf

    with override_settings(EVERBELL=entries):
        expected = conf.load()
        request.getfixturevalue("platform_variables")

        assert conf.load() == expected


def test_a_named_project_stays_in_the_database_of_pghost(platform_variables):
    from everbell.django import conf

    with override_settings(EVERBELL={"project": "shop"}):
        settings = conf.load().settings

    assert "db:5432" in settings.database.url
    assert settings.redis.addr == "cache:6379"
