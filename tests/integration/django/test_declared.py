"""In a Django project, a job is stored and runs alike, however it is declared.

The project is `support.shop`. An entry is a job in the setting `SCHEDULED_JOBS`. The shop's command
`report` has a method `should_run`, which finds no work here, because there are no users. `freeze`
runs the jobs in virtual time, from the given instant.
"""

import asyncio
import importlib
import json
import re
import sys
from datetime import UTC, datetime

import pytest
from django.core.management import call_command
from django.db import transaction
from django.test import override_settings
from msgspec.structs import replace

from everbell import Everbell
from everbell.domain.errors import ValidationError
from everbell.testing.kit import freeze
from support.shop import shop_in

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True, scope="module")
def shop(tmp_path_factory):
    with shop_in(tmp_path_factory.mktemp("shop")) as directory:
        call_command("migrate", verbosity=0)
        yield directory


@pytest.fixture
def wrapped():
    """Declare the jobs of ``support.shop.wrapped`` for one test."""
    from everbell.django.declared import DECLARED

    before = DECLARED[:]
    yield importlib.import_module("support.shop.wrapped")
    DECLARED[:] = before
    del sys.modules["support.shop.wrapped"]


def project(**scheduled_jobs):
    """Return the shop's jobs, with these entries."""
    from everbell.django.registry import ProjectJobs

    with override_settings(SCHEDULED_JOBS=scheduled_jobs):
        return ProjectJobs()


@pytest.mark.usefixtures("wrapped")
@pytest.mark.system
def test_wrappers_and_partials_apply_in_each_mode():
    # The functions of `support.shop.wrapped` return their argument `dry_run`. It is False, unless
    # the wrapper `dry` or a partial passes True. The wrapper `locked` puts its name in front.
    expected = {
        "wrapped": "dry_run=True",  # `dry(function)` in a subprocess
        "wrapped async": "dry_run=True",  # `dry(coroutine function)` in the node
        "partial": "dry_run=True",  # a partial in the node
        "partial outside": "dry_run=True",  # a partial in a subprocess
        "safe": "dry_run=True",  # the entry below, which names `dry(function)`
        "rehearsal": "dry_run=True",  # `@scheduled` above `@dry`
        "real": "dry_run=False",  # the same function, with `@scheduled` below `@dry`
        "guarded": "locked work",  # the function's only `@scheduled` is below `@locked`
    }
    app = project(safe={"function": "support.shop.wrapped.safe", "mode": "subprocess"})

    async def result_of(name):
        run = await app.jobs[name].run_now()
        return name, await run.result(120)

    async def results_by_job():
        async with app.running():
            return dict(await asyncio.gather(*map(result_of, expected)))

    assert app.problems == []
    assert asyncio.run(results_by_job()) == expected


@pytest.mark.usefixtures("wrapped")
def test_each_slot_counts_for_a_function_that_reads_the_day_before():
    from everbell.django import scheduled

    @scheduled("0 2 * * *")
    async def export(context):
        return context.day_before

    assert project().drafts["export"].definition.misfire.policy == "all"


# --- the same job, declared in different ways -----------------------------------------------------
# Its function `clean` returns its argument, as in "dry_run=True".

NIGHTLY = "0 2 * * *"
OPTIONS = {
    "retry": 2,
    "timeout": 90,
    "tags": {"b", "a", "c"},
    "misfire": "skip",
    "description": "The same job",
    "overlap": "queue",
    "start": datetime(2026, 1, 1),
}
FUNCTION_OPTIONS = OPTIONS | {"kwargs": {"dry_run": True}}
ENTRIES = {
    "setting": {"function": "support.shop.wrapped.clean", "schedule": NIGHTLY, **FUNCTION_OPTIONS},
    "command": {"command": "clearsessions", "schedule": NIGHTLY, **OPTIONS},
}


@pytest.fixture
def plain_app(wrapped):
    """A program without Django, which has the job as `clean`."""
    from django.conf import settings

    app = Everbell("plain", database="memory:", timezone=settings.TIME_ZONE)
    app.add(wrapped.clean, NIGHTLY, **FUNCTION_OPTIONS)
    return app


@pytest.fixture
def django_app(wrapped):
    """The shop, which has the job as `decorator`, `setting` and `command`."""
    from everbell.django import scheduled

    scheduled(NIGHTLY, name="decorator", **FUNCTION_OPTIONS)(wrapped.clean)
    return project(**ENTRIES)


@pytest.mark.system
def test_options_give_the_same_definition_as_in_a_plain_program(plain_app, django_app):
    from everbell.django.backend import EverbellBackend

    expected = plain_app.drafts["clean"].definition
    task_draft = EverbellBackend("default", {"OPTIONS": OPTIONS}).job("shop.task")

    def comparable(draft):
        """Ignore what must differ: name, action, Django's label, and a task's lack of schedule."""
        return replace(
            draft.definition, name="clean", action=expected.action, run_on="", schedule=NIGHTLY
        )

    assert comparable(django_app.drafts["decorator"]) == expected
    assert comparable(django_app.drafts["setting"]) == expected
    assert comparable(django_app.drafts["command"]) == expected
    assert comparable(task_draft) == expected


@pytest.mark.system
def test_a_second_deployment_of_the_same_declarations_changes_nothing(django_app):
    first = asyncio.run(django_app.register())
    second = asyncio.run(project(**ENTRIES).register())

    assert {"decorator", "setting", "command"} <= set(first.created)
    assert second.changed == ()


def results_of_a_day(app, *names):
    """Let a day pass, and return the results of each job's runs."""
    with freeze(app, "2026-03-01T12:00:00Z") as time:
        time.advance(days=1)
        return {name: [run.result for run in time.runs(name)] for name in names}


@pytest.mark.system
def test_the_function_runs_once_a_day_with_its_kwargs_in_each_way(plain_app, django_app):
    in_plain_app = results_of_a_day(plain_app, "clean")
    in_django = results_of_a_day(django_app, "decorator", "setting")

    assert in_plain_app == {"clean": ["dry_run=True"]}
    assert in_django == {"decorator": ["dry_run=True"], "setting": ["dry_run=True"]}


# --- checks and warnings --------------------------------------------------------------------------


@pytest.mark.parametrize(
    "own_check", [{}, {"check": lambda: True}], ids=["no own check", "own check finds work"]
)
def test_an_entry_is_skipped_if_the_should_run_of_its_command_finds_no_work(own_check):
    app = project(again={"command": "report", "schedule": "@hourly", **own_check})

    with freeze(app, "2026-03-01T12:30:00Z") as time:
        time.advance(hours=1)

        [run] = time.runs("again")
        assert run.state == "skipped"
        assert run.reason == "nothing_to_do"


@pytest.fixture
def manage(monkeypatch, capsys):
    """Return a function that runs ``manage.py``, and returns its stderr.

    There are two entries. The command of `again` has a `should_run`, and that of `sessions` hasn't.
    """
    app = project(again={"command": "report"}, sessions={"command": "clearsessions"})
    monkeypatch.setattr("everbell.django.apps.project_jobs", lambda: app)
    monkeypatch.setattr("everbell.django.checks.project_jobs", lambda: app)

    def run(command, **options):
        monkeypatch.setattr(sys, "argv", ["manage.py", command])
        call_command(command, **options)
        return capsys.readouterr().err

    return run


def test_migrate_warns_of_an_entry_that_should_run_can_skip(manage):
    warnings = manage("migrate", skip_checks=False)

    assert "(everbell.W003) SCHEDULED_JOBS['again'] is skipped whenever" in warnings
    assert "SCHEDULED_JOBS['sessions']" not in warnings


def test_check_accepts_an_entry_that_should_run_can_skip(manage):
    assert "everbell.W003" not in manage("check")


def test_a_command_takes_no_kwargs():
    [problem] = project(again={"command": "report", "kwargs": {"days": 7}}).problems

    assert problem.message == "a command takes no `kwargs`"


def test_the_job_of_a_task_keeps_its_stored_zone():
    from everbell.django.backend import EverbellBackend

    backend = EverbellBackend("default", {})

    draft = backend.job("shop.task", stored_zone="UTC")

    assert draft.definition.timezone == "UTC"  # although the shop's zone is Europe/Paris


@pytest.mark.parametrize(
    ("schedule", "kwargs", "message"),
    [
        pytest.param(datetime(2020, 1, 1, tzinfo=UTC), {}, "schedule", id="time in the past"),
        pytest.param("@daily", {"minimun": 1}, "minimun", id="misspelled argument"),
    ],
)
@pytest.mark.parametrize("job", ["count_users", "count-users-outside"])
def test_a_schedule_is_refused_before_the_commit(job, schedule, kwargs, message):
    from everbell.django import schedules

    with transaction.atomic(), pytest.raises(ValidationError, match=message):
        schedules(job).set("a", schedule, **kwargs)


@pytest.mark.usefixtures("wrapped")
def test_migrate_warns_of_a_new_or_changed_schedule_only_once(monkeypatch, capsys):
    """A schedule that is due in each minute of one hour gets a warning."""

    def migrate(schedule):
        app = project(doubtful={"function": "support.shop.wrapped.safe", "schedule": schedule})
        monkeypatch.setattr("everbell.django.apps.project_jobs", lambda: app)
        call_command("migrate", verbosity=0)
        return capsys.readouterr().err

    for schedule in ("* 3 * * *", "* 4 * * *"):
        assert f"Warning: job `doubtful` has the schedule `{schedule}`" in migrate(schedule)
        assert "doubtful" not in migrate(schedule)


@pytest.mark.usefixtures("wrapped")
def test_a_start_logs_a_new_or_changed_schedule_only_once(caplog):
    async def warnings_at_start(schedule):
        caplog.clear()
        app = project(logged={"function": "support.shop.wrapped.safe", "schedule": schedule})
        async with app.running():
            return caplog.text.count("job `logged` has the schedule")

    assert asyncio.run(warnings_at_start("* 3 * * *")) == 1
    assert asyncio.run(warnings_at_start("* 3 * * *")) == 0
    assert asyncio.run(warnings_at_start("* 4 * * *")) == 1


# --- advice about a schedule's start and end ------------------------------------------------------

# This entry is refused, because it has no start from which to count the three days.
COUNTED = {"command": "report", "schedule": "every 3 days at 03:00"}


def advised_keys(problem):
    """Return the keys and values that a hint advises adding to an entry."""
    assert "SCHEDULED_JOBS" in problem.hint
    return json.loads("{" + re.search("`(.+)`", problem.hint)[1] + "}")


def test_an_entry_takes_the_advised_start():
    [problem] = project(counted=COUNTED).problems

    assert "counted" in project(counted=COUNTED | advised_keys(problem)).jobs


def test_an_entry_with_bounds_in_its_schedule_takes_the_advised_keys():
    entry = {"command": "report", "schedule": "@daily starting 2090-01-05 until 2090-01-06"}
    [problem] = project(trial=entry).problems

    times, start, start_key, end, end_key = re.findall("`(.+?)`", problem.hint)
    advised = {start_key: start, end_key: end}

    assert list(advised) == ["start", "end"]
    assert "trial" in project(trial=entry | advised | {"schedule": times}).jobs


def test_a_command_class_is_advised_an_entry_because_it_has_no_start(monkeypatch):
    from support.shop.management.commands.report import Command

    monkeypatch.setattr(Command.ScheduledJob, "schedule", COUNTED["schedule"], raising=False)
    [problem] = [problem for problem in project().problems if "start_at" in problem.message]

    monkeypatch.delattr(Command, "ScheduledJob")
    fixed = project(report=COUNTED | advised_keys(problem))

    assert fixed.problems == []
    assert "report" in fixed.jobs


def test_a_module_that_sets_a_schedule_is_advised_its_own_start(monkeypatch):
    from everbell.django import schedules

    of_job = schedules("count_users")

    def run_module(*_):
        of_job.set("a", COUNTED["schedule"])

    monkeypatch.setattr("everbell.django.sources._import", run_module)

    assert "`.starting(" in project().problems[0].hint


def test_a_deployment_that_moves_counted_days_names_the_job(caplog):
    async def is_named_in_log(start):
        async with project(counted=COUNTED | {"start": start}).running():
            return "job `counted` has a changed start" in caplog.text

    assert not asyncio.run(is_named_in_log("2090-01-01"))
    assert asyncio.run(is_named_in_log("2090-01-02"))
