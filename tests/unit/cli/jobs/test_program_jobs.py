"""A program's jobs in the other interfaces: the bounds of schedules, and edits that won't last."""

import asyncio
import html
import io
import json
import re
from datetime import date
from pathlib import Path

import pytest

from everbell import Everbell, EverbellError, every
from everbell.domain.jobs.actions import PythonAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.holidays import running_out
from everbell.domain.jobs.tags import OUTPUT_TAG
from everbell.testing.kit import freeze
from support.callers.interfaces import Interfaces

TRIAL = "daily at 08:00 starting 2090-01-05 until 2090-01-06"
DAYS = ["2090-01-05", "2090-01-06"]
WARNING = "overwrites this change"


class Terminal(io.StringIO):
    def isatty(self):
        return True


def remind():
    pass


def start_program(schedule=TRIAL):
    app = Everbell("school")
    job = app.add(remind, every.day.at("08:00").in_zone("UTC"))

    async def start():
        async with app.running():
            await job.schedules.set(1, schedule)

    asyncio.run(start())


def next_days(cli, name):
    assert cli("job", "next", name, "--json") == 0, cli.err
    return [slot["at"][:10] for slot in json.loads(cli.out)["data"]]


def words(page):
    return html.unescape(re.sub("<.*?>|`", "", page.html))


def advised_options(hint):
    return {name: time for time, name in re.findall(r"`(\S+)` as the \w+ `(\S+)`", hint)}


def apply(cli, job):
    Path("jobs.json").write_text(json.dumps({"jobs": [job]}))
    return cli("apply", "-f", "jobs.json")


def test_a_command_takes_the_advised_bounds(cli):
    assert cli("job", "create", "a", "--schedule", TRIAL, "--", "true") == 2

    times = re.search("write `(.+?)`", cli.err)[1]
    options = [f"{name}={time}" for name, time in advised_options(cli.err).items()]
    cli("job", "create", "a", "--schedule", times, *options, "--", "true")

    assert next_days(cli, "a") == DAYS


@pytest.mark.parametrize("field", ["schedule", "override"])
def test_a_file_takes_the_advised_bounds(cli, field):
    job = {"name": "a", "schedule": "@hourly", "action": {"kind": "command", "argv": ["true"]}}
    assert apply(cli, job | {field: TRIAL}) == 2

    advised = advised_options(cli.err)
    apply(cli, job | advised | {field: re.search("write `(.+?)`", cli.err)[1]})

    assert next_days(cli, "a") == DAYS


def test_the_form_takes_the_advised_bounds(cli):
    with Interfaces(cli, ()) as interfaces:
        interfaces.open("jobs/new")
        typed = {"name": "a", "kind": "command", "argv": "/bin/true", "when": "cron"}
        text = words(interfaces.press("Create job", cron=TRIAL, **typed))

        advice = r'(?i)write (.+), with (\S+) as "Not before" and (\S+) as "Not after"'
        [(times, start, end)] = set(re.findall(advice, text))
        interfaces.press("Create job", cron=times, start=start, end=end)

    assert "--end-at" not in text
    assert next_days(cli, "a") == DAYS


def test_a_declared_job_takes_the_advised_bounds(cli):
    app = Everbell("school")
    with pytest.raises(EverbellError) as refused:
        app.add(remind, TRIAL)

    hint = refused.value.hint
    options = advised_options(hint)
    job = app.add(remind, re.search("write `(.+?)`", hint)[1], **options)

    with freeze(app, "2090-01-03T00:00:00Z") as time:
        time.advance(days=6)
        assert [slot[:10] for slot in time.ran(job)] == DAYS


@pytest.mark.parametrize("path", ["jobs", "jobs/2", "jobs/2/edit", "jobs/new?from=2"])
def test_a_page_has_the_bounds(cli, path):
    start_program()

    with Interfaces(cli, ()) as interfaces:
        text = words(interfaces.open(path))

    assert "from 2090-01-05 00:00:00 UTC, until 2090-01-06 23:59:59 UTC" in text


def test_the_duplicate_of_an_overridden_schedule_has_its_bounds(cli):
    start_program()

    with Interfaces(cli, ()) as interfaces:
        interfaces.api("PATCH", "/jobs/2", {"override": "times 09:00"})
        page = interfaces.open("jobs/new?from=2")

    assert 'value="times 09:00 starting 2090-01-05 until 2090-01-06"' in page.html


def test_why_shows_the_bounds_of_an_overridden_schedule(cli):
    start_program()
    cli("job", "edit", "remind:1", "--override", "times 09:00")

    cli("why", "remind:1", "--at", "2090-01-07T09:00Z")

    assert "times 09:00 starting 2090-01-05 until 2090-01-06" in cli.out


def test_the_list_shows_the_bounds_of_an_overridden_schedule(cli, monkeypatch):
    monkeypatch.setenv("COLUMNS", "300")
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    start_program()
    cli("job", "edit", "remind:1", "--override", "times 09:00")

    cli("job", "list")

    assert "times 09:00 starting 2090-01-05 until 2090-01-06 (override)" in cli.out


def test_a_schedule_that_was_cancelled_before_its_start_says_so(cli):
    start_program("@daily starting 2090-01-05 until 2090-01-02")

    assert cli("job", "get", "remind:1") == 0

    assert "ends before its first run, at 2090-01-02" in cli.out


def test_a_bounded_schedule_is_not_copied_to_a_job_that_needs_it(cli):
    start_program()

    assert cli("job", "create", "a", "--needs", "remind:1", "--", "true") == 2

    assert "add --schedule" in cli.err


@pytest.mark.parametrize(("until", "runs_out"), [("2090-12-25", False), ("2090-12-26", True)])
def test_holidays_run_out_only_before_the_end(until, runs_out):
    definition = Definition(
        name="remind:1",
        action=PythonAction(function="school:remind", of="remind"),
        schedule=f"@daily until {until}",
        exclude=("2090-01-01", "2090-05-01", "2090-12-25"),
    )

    assert bool(running_out(definition, date(2090, 12, 1))) == runs_out


@pytest.mark.parametrize("name", ["remind", "remind:1"])
@pytest.mark.parametrize(
    "patch", [{"tags": [OUTPUT_TAG]}, {"override": "times 09:00"}, {"enabled": False}]
)
def test_a_script_may_make_an_edit_that_lasts(cli, name, patch):
    start_program()
    with Interfaces(cli, ()) as interfaces:
        edited = interfaces.api("PATCH", f"/jobs/{name}", patch)

        start_program()

        assert interfaces.api("GET", f"/jobs/{name}").data["version"] == 2
    assert WARNING not in edited.body.decode()


@pytest.mark.parametrize(
    "edit",
    [
        "remind --timeout 5m",
        "remind --schedule @weekly",
        "remind:1 --end-at 2091-01-01",
    ],
)
def test_a_script_cannot_make_an_edit_that_the_program_overwrites(cli, edit):
    start_program()
    name, *options = edit.split()

    assert cli("job", "edit", name, *options) != 0

    assert cli.err.count(WARNING) == 1
    cli("job", "get", name, "--json")
    assert json.loads(cli.out)["data"]["version"] == 1


def test_a_script_may_rename_a_job_for_its_next_release(cli):
    start_program()

    assert cli("job", "edit", "remind", "--name", "other") == 0

    assert WARNING in cli.err


def test_a_script_may_change_a_schedule_that_the_program_may_never_set_again(cli, caplog):
    start_program()

    assert cli("job", "edit", "remind:1", "--schedule", "@weekly") == 0

    assert cli.err.count(WARNING) == 1
    start_program()
    assert WARNING not in caplog.text


def test_the_form_offers_only_what_a_restart_keeps(cli):
    start_program()
    with Interfaces(cli, ()) as interfaces:
        form = interfaces.open("jobs/1/edit")
        interfaces.press("Save", enabled="no", mails_output="yes")
        edited = interfaces.api("GET", "/jobs/1").data

        start_program()

        assert interfaces.api("GET", "/jobs/1").data["version"] == edited["version"]
    assert edited["enabled"] is False
    assert edited["tags"] == [OUTPUT_TAG]
    assert "the program school" in words(form)
    assert "jobs/1/override" in form.html
    assert 'name="retries"' not in form.html


def test_tagging_asks_once_before_any_job_is_changed(cli):
    cli("job", "create", "plain", "--", "true")
    start_program()
    with Interfaces(cli, ()) as interfaces:
        interfaces.open("selected/tag?job=1,2")

        assert WARNING in interfaces.press("Save", tags="new").html
        assert interfaces.api("GET", "/jobs/1").data["tags"] == []
        interfaces.press("Tag anyway")

        assert interfaces.api("GET", "/jobs/2").data["tags"] == ["new"]


@pytest.mark.parametrize(("answer", "version"), [("n\n", 1), ("y\n", 2)])
def test_a_terminal_asks_before_an_edit_that_will_not_last(cli, monkeypatch, answer, version):
    start_program()
    monkeypatch.setattr("sys.stdin", Terminal(answer))
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)

    cli("job", "edit", "remind", "--timeout", "5m")

    assert cli.err.count(WARNING) == 1
    cli("job", "get", "remind", "--json")
    assert json.loads(cli.out)["data"]["version"] == version
