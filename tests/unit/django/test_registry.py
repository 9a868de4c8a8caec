"""Jobs of a Django project: how they are declared, and what is reported about wrong ones.

The project is `support.shop`. Its commands `send_orders`, `report` and `refund` have a class
`ScheduledJob`, as in pgeu-system, and its module `schedules` has functions with `@scheduled`.
"""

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
    """Return the shop's jobs, with these entries in the setting SCHEDULED_JOBS."""
    from everbell.django.registry import ProjectJobs

    with override_settings(SCHEDULED_JOBS=scheduled_jobs):
        return ProjectJobs()


def definition(jobs, name):
    return jobs.drafts[name].definition


def check_of(jobs, name):
    """Return the function that says whether a job has work."""
    return jobs.functions.find(definition(jobs, name).check).call


def command_with(**attributes):
    """Return a replacement of ``load_command_class``."""
    declared = type("ScheduledJob", (), attributes)
    return lambda *_: SimpleNamespace(help="", handle=lambda: None, ScheduledJob=declared)


@pytest.fixture
def declared_with(monkeypatch):
    """A function that returns the shop's jobs if each `ScheduledJob` has only these attributes."""

    def declare(**attributes):
        load = command_with(**attributes)
        monkeypatch.setattr("everbell.django.sources.load_command_class", load)
        return declared()

    return declare


def test_the_shop_has_no_problems():
    assert declared().problems == []


def test_a_command_keeps_the_meaning_of_its_scheduled_job():
    orders = definition(declared(), "send_orders")

    [follower] = orders.then
    assert orders.schedule == "interval 00:10:00"  # scheduled_interval
    assert orders.timezone == "Europe/Paris"  # the setting TIME_ZONE
    assert orders.action.mode == "subprocess"
    assert orders.action.args == ("send_orders",)
    assert orders.timeout_s == 120  # the default of pgeu-system
    assert follower.job == "report"  # trigger_next_jobs
    assert follower.on == "always"
    assert orders.tags == ("mail-output",)  # default_notify_on_success
    assert orders.description == "Send the orders"  # the command's help


def test_a_command_in_the_settings_has_no_time_limit():
    jobs = declared(tidy={"command": "clearsessions", "schedule": "@daily"})

    assert definition(jobs, "tidy").timeout_s is None


def test_a_command_that_is_not_written_for_pgeu_system_has_no_time_limit(declared_with):
    assert definition(declared_with(schedule="@daily"), "send_orders").timeout_s is None


def test_an_internal_command_runs_in_a_thread_without_a_timeout():
    report = definition(declared(), "report")

    assert report.action.mode == "thread"
    assert report.timeout_s is None
    assert report.schedule == "times 23:05:00,07:30:15"  # scheduled_times
    assert report.check is not None  # should_run


def test_a_command_without_an_interval_or_times_has_no_schedule():
    refund = definition(declared(), "refund")

    followers = [link.job for link in refund.then]
    assert refund.schedule is None
    assert refund.timeout_s == 300  # timeout = 5, in minutes
    assert followers == ["report", "send_orders"]  # trigger_next_jobs


def test_the_advice_after_a_timeout_has_the_place_and_unit_of_each_declaration():
    from everbell.django.backend import EverbellBackend
    from everbell.executors.notify.timeout_advice import timeout_advice

    jobs = declared(
        tidy={"command": "clearsessions", "timeout": 5},
        count={"function": "support.shop.schedules.count_users", "timeout": 5},
    )
    refund = definition(jobs, "refund")  # its class also has `timeout = 5`
    tidy, count = definition(jobs, "tidy"), definition(jobs, "count")
    task = EverbellBackend("mail", {"OPTIONS": {"timeout": 5}}).job("shop.send").definition

    assert refund.timeout_s == 300
    assert "ScheduledJob.timeout, in minutes" in timeout_advice(refund)
    assert tidy.timeout_s == 5
    assert "SCHEDULED_JOBS, in seconds" in timeout_advice(tidy)
    assert count.timeout_s == 5
    assert "declare the job, in seconds" in timeout_advice(count)
    assert task.timeout_s == 5
    assert 'TASKS["mail"]["OPTIONS"], in seconds' in timeout_advice(task)


def test_functions_and_settings_declare_jobs_in_the_same_registry():
    jobs = declared(
        tidy={"command": "clearsessions", "schedule": "@daily", "timeout": "1h"},
        count={"function": "support.shop.schedules.count_users", "kwargs": {"minimum": 3}},
    )

    assert jobs.problems == []
    assert jobs.commands == {"send_orders", "report", "refund", "clearsessions"}
    # From the decorators in `support.shop.schedules`:
    assert definition(jobs, "count_users").schedule == "*/5 * * * *"
    assert definition(jobs, "count_users").description == "Count the users."
    assert definition(jobs, "count-users-outside").action.args[0].endswith(":count_outside")
    # From the setting:
    assert definition(jobs, "tidy").timeout_s == 3600
    assert "clean out expired sessions" in definition(jobs, "tidy").description
    assert definition(jobs, "count").action.kwargs == {"minimum": 3}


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

    [problem] = jobs.problems
    assert message in problem.message
    assert problem.source == "SCHEDULED_JOBS['wrong']"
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


def test_a_cycle_of_followers_is_reported_and_loses_one_link():
    note = {"function": "support.shop.schedules.count_users"}

    jobs = declared(
        a={**note, "then": "b"}, b={**note, "then": ["c", "report"]}, c={**note, "then": "a"}
    )

    [problem] = jobs.problems
    links = [(name, link.job) for name in "abc" for link in definition(jobs, name).then]
    assert problem.message.startswith("the jobs start each other in a cycle: ")
    assert len(links) == 3  # of four
    assert ("b", "report") in links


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

    hints_by_message = {problem.message: problem.hint for problem in declared().problems}

    assert hints_by_message == {
        "ImportError: no braintree": "",
        "ScheduledJob has an unknown attribute 'scheduled_intervall'": (
            "did you mean 'scheduled_interval'?"
        ),
        "it should start 'reprot', which is not a scheduled job": "did you mean 'report'?",
    }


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
def test_an_attribute_of_the_wrong_type_is_named(name, value, declared_with):
    jobs = declared_with(**{name: value})

    assert jobs.problems[0].message.startswith(f"ScheduledJob.{name} must be ")


def problems_of_report(jobs):
    return [problem for problem in jobs.problems if problem.source.endswith(".report")]


@pytest.mark.parametrize("value", [25, {"rows": 25}])
def test_an_attribute_expect_without_rules_is_left_to_the_project(value, declared_with):
    jobs = declared_with(expect=value)

    assert definition(jobs, "report").expect is None
    assert problems_of_report(jobs) == []


def test_a_string_in_expect_is_ignored_and_reported_because_it_may_mean_a_rule(declared_with):
    jobs = declared_with(expect="ERROR")

    assert definition(jobs, "report").expect is None
    assert len(problems_of_report(jobs)) == 1


def test_a_rule_in_expect_applies_to_the_job(declared_with):
    jobs = declared_with(expect={"no_text": ["ERROR"]})

    assert definition(jobs, "report").expect.no_text == ("ERROR",)
    assert problems_of_report(jobs) == []


def test_a_misspelled_rule_is_not_taken_for_an_own_attribute(declared_with):
    jobs = declared_with(expect={"no_txt": ["ERROR"]})

    assert "no_txt" in jobs.problems[0].message


def test_a_command_that_exits_while_it_is_imported_is_only_a_problem(monkeypatch):
    def load(*_):
        raise SystemExit("install braintree")

    monkeypatch.setattr("everbell.django.sources.load_command_class", load)

    assert declared().problems[0].message == "SystemExit: install braintree"


def test_the_decorator_works_without_parentheses(monkeypatch):
    from everbell.django import scheduled

    def tidy():
        pass

    declarations = []
    monkeypatch.setattr("everbell.django.declared.DECLARED", declarations)

    decorated = scheduled(tidy)

    [declaration] = declarations
    assert decorated is tidy
    assert declaration.function is tidy
    assert declaration.schedule is None
    assert declaration.options == {}


def test_the_check_of_a_function_reads_its_queryset_in_its_own_thread():
    from django.contrib.auth.models import User

    jobs = declared(a={"function": "support.shop.tasks.add", "check": lambda: User.objects.none()})
    check = check_of(jobs, "a")

    assert check() is False


def test_a_should_run_that_hangs_does_not_block_a_manual_run(monkeypatch, capsys):
    from everbell.django import calls

    leave = threading.Event()
    hanging_command = command_with(should_run=lambda: leave.wait(30))
    monkeypatch.setattr(calls, "load_command_class", hanging_command)
    monkeypatch.setattr("everbell.django.calls.CHECK_TIMEOUT_S", 0.01)

    may_run = calls._may_run("by_hand", "by_hand")
    leave.set()

    assert may_run
    assert "should_run failed, so the job runs: no answer after 0.01 s" in capsys.readouterr().err


def test_a_command_can_expect_a_text(declared_with):
    jobs = declared_with(expect={"no_text": "ERROR", "min_duration": timedelta(seconds=5)})

    expect = definition(jobs, "send_orders").expect
    assert expect.no_text == ("ERROR",)
    assert expect.min_duration_s == 5


def test_a_command_can_need_others(declared_with):
    jobs = declared_with(schedule="@daily", needs="billing.invoices")

    assert definition(jobs, "send_orders").needs.jobs == ("invoices",)


@pytest.mark.parametrize(
    ("other", "message"),
    [({"schedule": "@daily", "needs": "a"}, "wait in a cycle"), ({}, "which has no schedule")],
)
def test_a_job_with_impossible_needs_is_a_problem_and_does_not_run_without_them(other, message):
    add = {"function": "support.shop.tasks.add"}

    jobs = declared(a={**add, "schedule": "@daily", "needs": "b"}, b={**add, **other})

    [problem] = jobs.problems
    left_out = {"a", "b"} - set(jobs.jobs)
    assert message in problem.message
    assert left_out == {problem.source}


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

    power_of_two = scheduled(partial(pow, 2))

    assert power_of_two(3) == 8


def test_an_async_should_run_is_awaited():
    from everbell.django.calls import has_work

    async def should_run():
        return False

    assert has_work("report", should_run) is False


def test_two_jobs_of_one_command_can_be_checked_together(monkeypatch):
    """A check raises if the same job's check is still running. Another job's doesn't count."""
    jobs = declared(again={"command": "report"})
    check_report, check_again = check_of(jobs, "report"), check_of(jobs, "again")
    should_run = "support.shop.management.commands.report.Command.ScheduledJob.should_run"

    def check_report_while_again_is_being_checked():
        monkeypatch.setattr(should_run, lambda: False)
        return check_report()

    monkeypatch.setattr(should_run, check_report_while_again_is_being_checked)

    assert check_again() is False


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
        "check": check_of(jobs, "tidy"),
    }
    query()
    connection.connection.close()  # without Django's knowledge

    try:
        calls[caller]()  # raises if its query uses the closed connection
    finally:
        connection.close()


@pytest.mark.parametrize(
    ("value", "policy", "is_reported"),
    [
        pytest.param("all", "all", False, id="a policy"),
        pytest.param({"policy": "all", "window": timedelta(days=30)}, "all", False, id="a dict"),
        pytest.param("every", "latest", True, id="an unknown policy"),
        pytest.param({"policy": "page", 1: object()}, "latest", True, id="an invalid dict"),
        pytest.param(True, "latest", False, id="the project's own flag"),
        pytest.param(print, "latest", False, id="the project's own function"),
    ],
)
def test_misfire_is_a_policy_or_else_leaves_the_default(declared_with, value, policy, is_reported):
    jobs = declared_with(misfire=value)

    has_problem = any("misfire" in problem.message for problem in jobs.problems)
    assert definition(jobs, "report").misfire.policy == policy
    assert has_problem == is_reported
