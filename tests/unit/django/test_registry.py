"""Jobs of a Django project: how they are declared, and what is reported about wrong ones."""

import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import time, timedelta
from email.message import EmailMessage
from functools import partial
from types import SimpleNamespace

import pytest
from django.core.management.base import BaseCommand
from django.test import override_settings

from support.shop import shop_in


@pytest.fixture(autouse=True, scope="module")
def shop(tmp_path_factory):
    with shop_in(tmp_path_factory.mktemp("shop")):
        yield


def declared(**scheduled_jobs):
    from everbell.django.registry import ProjectJobs

    with override_settings(SCHEDULED_JOBS=scheduled_jobs):
        return ProjectJobs()


def definition(jobs, name):
    return jobs.drafts[name].definition


def test_a_command_keeps_the_meaning_of_its_scheduled_job():
    jobs = declared()
    assert jobs.problems == []
    orders, report = definition(jobs, "send_orders"), definition(jobs, "report")
    assert orders.schedule == "interval 00:10:00"
    assert orders.timezone == "Europe/Paris"
    assert orders.action.mode == "subprocess"
    assert orders.action.args == ("send_orders",)
    assert orders.timeout_s == 120, "the default of pgeu-system is two minutes"
    assert [(one.job, one.on) for one in orders.then] == [("report", "always")]
    assert orders.tags == ("mail-output",)
    assert orders.description == "Send the orders"
    assert report.schedule == "times 23:05:00,07:30:15"
    assert report.timeout_s is None
    assert report.action.mode == "thread"
    assert report.check is not None
    refund = definition(jobs, "refund")
    assert refund.schedule is None
    assert refund.timeout_s == 300
    assert [one.job for one in refund.then] == ["report", "send_orders"]


def test_the_advice_after_a_timeout_has_the_place_and_unit_of_each_declaration():
    from everbell.django.backend import EverbellBackend
    from everbell.executors.notify.timeout_advice import timeout_advice

    jobs = declared(
        tidy={"command": "clearsessions", "timeout": 5},
        count={"function": "support.shop.schedules.count_users", "timeout": 5},
    )
    task = EverbellBackend("mail", {"OPTIONS": {"timeout": 5}}).job("shop.send")
    drafts_by_place = {
        "ScheduledJob.timeout": jobs.drafts["refund"],  # its class also has `timeout = 5`
        "SCHEDULED_JOBS": jobs.drafts["tidy"],
        "declare the job": jobs.drafts["count"],
        'TASKS["mail"]["OPTIONS"]': task,
    }

    for place, draft in drafts_by_place.items():
        unit = {5: "seconds", 300: "minutes"}[draft.definition.timeout_s]
        assert f"{place}, in {unit}" in timeout_advice(draft.definition)


def test_functions_and_settings_declare_jobs_in_the_same_registry():
    jobs = declared(
        tidy={"command": "clearsessions", "schedule": "@daily", "timeout": "1h"},
        count={"function": "support.shop.schedules.count_users", "kwargs": {"minimum": 3}},
    )
    assert jobs.problems == []
    assert definition(jobs, "count_users").schedule == "*/5 * * * *"
    assert definition(jobs, "count_users").description == "Count the users."
    assert definition(jobs, "count-users-outside").action.args[0].endswith(":count_outside")
    assert definition(jobs, "tidy").timeout_s == 3600
    assert "clean out expired sessions" in definition(jobs, "tidy").description
    assert definition(jobs, "count").action.kwargs == {"minimum": 3}
    assert jobs.commands == {"send_orders", "report", "refund", "clearsessions"}


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"command": "clearsessions", "schedule": "61 * * * *"}, "61"),
        ({"command": "clearsessions", "schedul": "@daily"}, "schedul"),
        ({"function": "support.shop.nothing.here"}, "No module named 'support.shop.nothing'"),
        ({"schedule": "@daily"}, "command"),
        ("@daily", "must be a dict"),
        ({"command": "clearsession", "schedule": "@daily"}, "clearsession"),
    ],
)
def test_a_wrong_job_is_one_problem_and_the_others_stay(options, message):
    jobs = declared(wrong=options)
    assert [message in one.message for one in jobs.problems] == [True], jobs.problems
    assert jobs.problems[0].source == "SCHEDULED_JOBS['wrong']"
    assert "send_orders" in jobs.jobs
    assert "wrong" not in jobs.jobs


def test_a_should_run_that_hangs_uses_only_one_thread():
    from everbell.django.sources import _check

    entered, leave = threading.Event(), threading.Event()

    class Hangs:
        def should_run():
            entered.set()
            leave.wait(10)

    check = _check(Hangs, "report")
    with ThreadPoolExecutor() as threads:
        first = threads.submit(check)
        entered.wait(10)
        with pytest.raises(RuntimeError, match="not returned"):
            check()
        leave.set()
    assert first.result() is False, "no answer means no work, as in pgeu-system"
    assert check() is False


def test_a_chain_without_an_end_is_cut():
    note = {"function": "support.shop.schedules.count_users"}
    jobs = declared(
        a={**note, "then": "b"}, b={**note, "then": ["c", "report"]}, c={**note, "then": "a"}
    )
    (problem,) = jobs.problems
    assert problem.message.startswith("the jobs start each other in a cycle: ")
    links = {name: [one.job for one in definition(jobs, name).then] for name in ("a", "b", "c")}
    assert sum(map(len, links.values())) == 3
    assert "report" in links["b"]


def test_commands_with_mistakes_are_explained(monkeypatch):
    from everbell.django import sources

    class Typo(BaseCommand):
        class ScheduledJob:
            scheduled_intervall = 5
            trigger_next_jobs = "support.shop.reprot"

    def load(app, name):
        if name == "send_orders":
            raise ImportError("no braintree")
        return Typo() if name == "refund" else original(app, name)

    original = sources.load_command_class
    monkeypatch.setattr(sources, "load_command_class", load)
    found = {one.message: one.hint for one in declared().problems}
    assert found == {
        "ImportError: no braintree": "",
        "ScheduledJob has an unknown attribute 'scheduled_intervall'": (
            "did you mean 'scheduled_interval'?"
        ),
        "it should start 'reprot', which is not a scheduled job": "did you mean 'report'?",
    }


def command_with(**attributes):
    """Return a replacement of ``load_command_class``."""
    return lambda *_: SimpleNamespace(help="", ScheduledJob=type("ScheduledJob", (), attributes))


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("scheduled_interval", 5),
        ("scheduled_times", ["02:00"]),
        ("scheduled_times", time(2)),
        ("timeout", timedelta(minutes=5)),
        ("trigger_next_jobs", 5),
        ("should_run", True),
    ],
)
def test_an_attribute_of_the_wrong_type_is_named(name, value, monkeypatch):
    monkeypatch.setattr("everbell.django.sources.load_command_class", command_with(**{name: value}))
    assert declared().problems[0].message.startswith(f"ScheduledJob.{name} must be ")


@pytest.mark.parametrize(
    ("value", "rules", "problems"),
    [
        (25, None, 0),
        ({"rows": 25}, None, 0),
        ("ERROR", None, 1),
        ({"no_text": ["ERROR"]}, ("ERROR",), 0),
    ],
)
def test_an_own_attribute_named_expect_leaves_the_job_as_it_was(
    value, rules, problems, monkeypatch
):
    monkeypatch.setattr("everbell.django.sources.load_command_class", command_with(expect=value))
    jobs = declared()
    expect = definition(jobs, "report").expect
    assert (expect and expect.no_text) == rules
    assert sum(it.source.endswith(".report") for it in jobs.problems) == problems


def test_a_misspelled_rule_is_not_taken_for_an_own_attribute(monkeypatch):
    wrong = command_with(expect={"no_txt": ["ERROR"]})
    monkeypatch.setattr("everbell.django.sources.load_command_class", wrong)
    assert "no_txt" in declared().problems[0].message


def test_a_command_that_exits_while_it_is_imported_is_only_a_problem(monkeypatch):
    def load(*_):
        raise SystemExit("install braintree")

    monkeypatch.setattr("everbell.django.sources.load_command_class", load)
    assert declared().problems[0].message == "SystemExit: install braintree"


def test_the_decorator_works_without_parentheses(monkeypatch):
    from everbell.django import scheduled

    monkeypatch.setattr("everbell.django.declared.DECLARED", found := [])
    assert scheduled(definition) is definition
    assert [declared[:3] for declared in found] == [(definition, None, {})]


def test_the_check_of_a_function_reads_its_queryset_in_its_own_thread():
    from django.contrib.auth.models import User

    jobs = declared(a={"function": "support.shop.tasks.add", "check": lambda: User.objects.none()})
    assert jobs.functions.find(definition(jobs, "a").check).call() is False


def test_a_should_run_that_hangs_does_not_block_a_manual_run(monkeypatch, capsys):
    from everbell.django import calls

    leave = threading.Event()
    monkeypatch.setattr(
        calls, "load_command_class", command_with(should_run=lambda: leave.wait(30))
    )
    monkeypatch.setattr("everbell.domain.attempts.retries.CHECK_TIMEOUT_S", 0.01)
    assert calls._may_run("by_hand", "by_hand")
    leave.set()
    assert "should_run failed, so the job runs: no answer after 0.01 s" in capsys.readouterr().err


def test_a_command_can_expect_a_text(monkeypatch):
    command = command_with(expect={"no_text": "ERROR", "min_duration": timedelta(seconds=5)})
    monkeypatch.setattr("everbell.django.sources.load_command_class", command)
    expect = definition(declared(), "send_orders").expect
    assert expect.no_text == ("ERROR",)
    assert expect.min_duration_s == 5


def test_a_command_can_need_others(monkeypatch):
    options = {"schedule": "@daily", "needs": "billing.invoices"}
    monkeypatch.setattr("everbell.django.sources.load_command_class", command_with(**options))
    assert definition(declared(), "send_orders").needs.jobs == ("invoices",)


@pytest.mark.parametrize(
    ("other", "message"),
    [({"schedule": "@daily", "needs": "a"}, "wait in a cycle"), ({}, "which has no schedule")],
)
def test_a_job_with_impossible_needs_is_a_problem_and_does_not_run_without_them(other, message):
    add = {"function": "support.shop.tasks.add"}
    jobs = declared(a={**add, "schedule": "@daily", "needs": "b"}, b={**add, **other})
    [problem] = jobs.problems
    assert message in problem.message
    assert {"a", "b"} - set(jobs.jobs) == {problem.source}


def test_a_long_or_translated_description_does_not_refuse_the_job(monkeypatch):
    from django.utils.translation import gettext_lazy

    monkeypatch.setattr("support.shop.management.commands.refund.Command.help", gettext_lazy("Pay"))
    monkeypatch.setattr("support.shop.schedules.count_users.__doc__", "word " * 1000)
    jobs = declared(again={"command": "refund"})
    assert jobs.problems == []
    assert definition(jobs, "again").description == "Pay"


def test_a_string_is_not_split_into_arguments():
    [problem] = declared(wrong={"command": "clearsessions", "args": "--all"}).problems
    assert "must be a list" in problem.message


def test_any_callable_can_be_declared_without_parentheses(monkeypatch):
    from everbell.django import scheduled

    monkeypatch.setattr("everbell.django.declared.DECLARED", [])
    assert scheduled(partial(pow, 2))(3) == 8


def test_an_async_should_run_is_awaited():
    from everbell.django.calls import has_work

    async def should_run():
        return False

    assert has_work("report", should_run) is False


def test_two_jobs_of_one_command_can_be_checked_together(monkeypatch):
    jobs = declared(again={"command": "report"})
    checks = [jobs.functions.find(definition(jobs, name).check) for name in ("report", "again")]

    def check_next_job():
        return checks.pop().call() if checks else False

    should_run = "support.shop.management.commands.report.Command.ScheduledJob.should_run"
    monkeypatch.setattr(should_run, check_next_job)
    assert check_next_job() is False


@pytest.mark.parametrize("caller", ["mail", "check"])
def test_a_lost_connection_is_replaced(monkeypatch, caller):
    from django.db import connection

    from everbell.django.mail import send_mail

    def query(*_):
        connection.cursor().execute("SELECT 1")

    monkeypatch.setattr("django.core.mail.EmailMultiAlternatives.send", query)
    message = EmailMessage()
    message.set_content("failed")
    jobs = declared(tidy={"command": "clearsessions", "check": query})
    calls = {
        "mail": partial(send_mail, message, "a@example.com", ["b@example.com"]),
        "check": jobs.functions.find(definition(jobs, "tidy").check).call,
    }
    query()
    connection.connection.close()
    try:
        calls[caller]()
    finally:
        connection.close()


@pytest.mark.parametrize(
    ("value", "policy", "is_reported"),
    [
        ("all", "all", False),
        ({"policy": "all", "window": timedelta(days=30)}, "all", False),
        ("every", "latest", True),
        ({"policy": "page", 1: object()}, "latest", True),
        (True, "latest", False),
        (print, "latest", False),
    ],
)
def test_misfire_is_a_policy_or_else_leaves_the_job_as_it_was(
    monkeypatch, value, policy, is_reported
):
    monkeypatch.setattr("everbell.django.sources.load_command_class", command_with(misfire=value))

    jobs = declared()

    assert definition(jobs, "report").misfire.policy == policy
    assert any("misfire" in problem.message for problem in jobs.problems) == is_reported
