"""What a message says about a job's command or URL."""

import pytest

from everbell.domain.jobs.actions import (
    CommandAction,
    ContainerAction,
    HttpAction,
    PythonAction,
    ScriptAction,
)
from everbell.executors.notify.action_text import action_text


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        ("pg_dump -p 5432 shop | gzip > /backup/shop-2026.sql.gz", None),
        ("mkdir -p /tmp/a && rsync -a --delete /a b:/c", None),
        ("sync --token ${secret.T} KEY=${secret.K}", None),
        ("PGPASSWORD='a b' pg_dump shop", "PGPASSWORD=*** pg_dump shop"),
        ("psql postgresql://me:p@ss@db/shop", "psql postgresql://me:***@db/shop"),
        ("mysqldump -u root -pHunter2 shop", "mysqldump -u root -p*** shop"),
        ("sync --api-key abc --password=x -v", "sync --api-key *** --password=*** -v"),
        ("curl -u me:pw https://a.example/x", "curl -u me:*** https://a.example/x"),
        ("curl -H 'Authorization: Bearer abc' a", "curl -H 'Authorization: Bearer ***' a"),
        ("curl https://a.example/ping/5f8d0d55-b547-4b9c/1", "curl https://a.example/ping/***/1"),
    ],
)
def test_a_command_is_shown_without_passwords(line, shown):
    assert action_text(CommandAction(argv=("/bin/sh", "-c", line))) == ("Command", shown or line)


def test_the_option_c_of_another_program_is_no_shell_line():
    action = CommandAction(argv=("publish", "-c", "app.conf"))

    assert action_text(action) == ("Command", "publish -c app.conf")


def test_a_url_is_shown_without_its_password_its_tokens_and_the_values_of_its_query():
    action = HttpAction(
        url="https://me:pw@a.example/send-monthly-invoices/Ab3dEf6hIj9lMn0p?t=1&u=2"
    )
    shown = "POST https://me:***@a.example/send-monthly-invoices/***?t=***&u=***"
    assert action_text(action) == ("Request", shown)


def test_a_job_in_a_container_is_shown_with_its_place():
    action = ContainerAction(service="shop/db", argv=("mysqldump", "-pHunter2"))
    assert action_text(action) == ("Container", "shop/db: mysqldump -p***")
    assert action_text(ContainerAction(container="batch")) == ("Container", "batch")


def test_a_restart_is_shown_as_one():
    action = ContainerAction(service="shop/web", restart=True)
    assert action_text(action) == ("Container", "restart shop/web")


def test_a_long_script_is_cut():
    kind, text = action_text(ScriptAction(text="#!/bin/sh\n" + "echo hello\n" * 100_000))
    assert kind == "Script"
    assert text[:22] == "echo hello; echo hello"
    assert len(text) == 203


@pytest.mark.parametrize(
    ("function", "fields", "shown"),
    [
        ("calls:run_command", {"args": ("clean", "--all")}, ("Command", "manage.py clean --all")),
        ("calls:run_function", {"args": ("shop:sync", [], {})}, ("Function", "shop:sync")),
        ("backend:run_task", {"kwargs": {"task": "shop.mail"}}, ("Function", "shop.mail")),
    ],
)
def test_a_django_job_is_named_by_the_code_of_the_project(function, fields, shown):
    assert action_text(PythonAction(function=f"everbell.django.{function}", **fields)) == shown
