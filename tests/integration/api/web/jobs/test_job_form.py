"""The form of a job changes what was edited, and nothing else.

`admin.press` sends the form on the current page, with the given inputs changed. `world.local` calls
the API as another user would. Job ids start at 1, and the clock at Monday 2026-02-02 02:40 UTC.
"""

import re
from typing import get_args

import msgspec
import pytest

from everbell.domain.jobs.actions import Action, NotifyAction, OAuth, ScriptAction, Tls
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Dst, Expect, Misfire, Needs, OnFailure, Retry
from everbell.shapes.job import Fallbacks, as_body, patched, to_draft
from everbell.shapes.job_draft import Draft
from everbell.shapes.job_forms import JobIn
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.web.jobs.job_fields import FIELDS, patch_of, texts_of
from support.schedules.month_days import FIRST_RUNS, START
from support.schedules.schedule_texts import ADDED

MINUTE = 60_000_000
COMMAND = {"kind": "command", "argv": ["true"]}
HTTP = {"kind": "http", "url": "https://a.example/"}


async def stored(world, key=1):
    return (await world.local.get(f"/jobs/{key}")).data


async def test_two_forms_keep_each_others_edits(world, admin):
    await world.job(action=COMMAND)
    await admin.open("jobs/1/edit")
    theirs = {"action": {"argv": ["fixed"]}, "schedule": "@daily", "tags": ["a"]}
    await world.local.patch("/jobs/1", theirs)

    conflict = await admin.press("Save", description="mine", tags="b")
    await admin.press("Save")

    assert conflict.invalid == ["tags"]
    assert "It is now a." in conflict.text
    job = await stored(world)
    assert job["action"]["argv"] == ["fixed"]
    assert job["schedule"] == "@daily"
    assert job["description"] == "mine"
    assert job["tags"] == ["b"]


async def test_an_edit_of_a_replaced_action_is_not_dropped(world, admin):
    await world.job(action=COMMAND)
    await admin.open("jobs/1/edit")
    await world.local.patch("/jobs/1", {"action": HTTP})

    conflict = await admin.press("Save", argv="mine")
    await admin.press("Save")

    assert "The way the job runs was changed" in conflict.text
    assert (await stored(world))["action"]["argv"] == ["mine"]


@pytest.mark.parametrize(
    ("body", "typed", "expected"),
    [
        pytest.param("a\r\nb\rc\n", "a\r\nb\r\nc\r\n", "a\r\nb\rc\n", id="the browser sends CRLF"),
        pytest.param("a\r\nb", "a\r\nc", "a\r\nc", id="a line is edited"),
    ],
)
async def test_a_body_keeps_its_line_ends(world, admin, body, typed, expected):
    await world.job(action=HTTP | {"body": body})
    await admin.open("jobs/1/edit")

    await admin.press("Save", description="new", body=typed)

    assert (await stored(world))["action"]["body"] == expected


@pytest.mark.parametrize(
    ("typed", "argv"),
    [
        ("curl 'http://a/?x=1&y=2'", ["curl", "http://a/?x=1&y=2"]),
        ("/bin/bash -c 'a | b $c'", ["/bin/bash", "-c", "a | b $c"]),
        ('echo "a;b" \\;', ["echo", "a;b", ";"]),
        ('echo "$HOME"', ["/bin/sh", "-c", 'echo "$HOME"']),
        ("echo 'a' | wc", ["/bin/sh", "-c", "echo 'a' | wc"]),
    ],
)
async def test_quoted_characters_need_no_shell(world, admin, typed, argv):
    await admin.open("jobs/new")

    await admin.press("Create job", name="a", argv=typed, pipe_seen="yes")

    assert (await stored(world))["action"]["argv"] == argv


async def test_a_form_sent_without_a_session_says_so_and_is_returned_to(world, admin):
    await world.job()
    await admin.open("jobs/1/edit")
    admin.cookies.clear()

    page = await admin.press("Save", name="mine")

    assert "nothing was saved" in page.text
    assert page.url == "/ui/sign-in?back=jobs%2F1%2Fedit"


# --- the form covers the whole job ----------------------------------------------------------------

RARE_SETTINGS = {
    "start_at": "2031-01-01T00:00:00Z",
    "end_at": "2032-01-01T00:00:00Z",
    "anchor_at": "2030-01-01T00:03:00Z",
    "repeat": False,
    "enabled": False,
    "jitter": 5,
    "week_start": "sunday",
    "max_running": 3,
    "misfire": {"policy": "all", "max_catch_up": 7},
    "retry": {"max": 2, "multiplier": 1.5, "cap": 90, "jitter": 0.25, "on": ["timed_out"]},
    "check": HTTP | {"headers": {"A": "b"}},
}
CALLBACK = HTTP | {"success": ["2xx", "404"], "batch": True, "format": "scheduler0"}
SCRIPT = {"kind": "script", "text": "echo", "interpreter": "bash", "args": ["a b", "$c"]}
PYTHON = {"kind": "python", "function": "a:b", "args": [1], "kwargs": {"a": None}, "mode": "thread"}
QUEUE = {"kind": "queue", "driver": "a", "data": {"a": 1}, "max_length": 0}
NESTED_RECORDS = [
    ("retry", Retry),
    ("misfire", Misfire),
    ("dst", Dst),
    ("on_failure", OnFailure),
    ("needs", Needs),
    ("expect", Expect),
    *(("action", kind) for kind in get_args(Action) if kind is not NotifyAction),
]
HAS_ITS_OWN_CONTROLS = {"schedule", "project", "override", "start_by_url"}
SET_BY_PROGRAMS = {
    "start_url_number",
    "owner",
    "action/url_number",
    "action/app",
    "action/retired",
    "action/of",
    "action/own_kwargs",
}


def field_names(record):
    return {field.encode_name for field in msgspec.structs.fields(record)}


def paths_of_a_job():
    """Return the path of each value in a job, such as `timeout` and `retry/max`."""
    paths = field_names(JobIn)
    for outer, record in NESTED_RECORDS:
        paths.discard(outer)
        paths.update(f"{outer}/{inner.removesuffix('_s')}" for inner in field_names(record))
    for outer, record in (("action/tls", Tls), ("action/oauth", OAuth)):
        paths.discard(outer)
        paths.update(f"{outer}/{inner}" for inner in field_names(record))
    return paths


def test_every_field_of_a_job_has_an_input():
    editable = paths_of_a_job() - HAS_ITS_OWN_CONTROLS - SET_BY_PROGRAMS

    with_an_input = {field.path for field in FIELDS.values()}

    assert with_an_input == editable


async def test_the_form_shows_every_input(admin):
    page = await admin.open("jobs/new")

    missing = [name for name in FIELDS if f'name="{name}"' not in page.html]
    assert missing == []


@pytest.mark.parametrize("action", [CALLBACK, SCRIPT, PYTHON, QUEUE], ids=lambda it: it["kind"])
def test_typing_the_inputs_of_a_job_into_another_makes_both_equal(action):
    original, _ = to_draft({"name": "a", "action": action, **RARE_SETTINGS})
    other, _ = to_draft({"name": "b", "action": COMMAND})
    inputs = texts_of(as_body(original))

    patch = patch_of(as_body(other), inputs, edited=inputs)
    edited_body = patched(other, patch, Fallbacks(zone="UTC", retry_max=0))

    edited, _ = to_draft(edited_body)
    assert edited == original


@pytest.mark.parametrize("action", [CALLBACK, SCRIPT], ids=lambda it: it["kind"])
async def test_saving_an_untouched_form_changes_nothing(world, admin, action):
    await world.job(action=action, **RARE_SETTINGS)
    before = await stored(world)
    await admin.open("jobs/1/edit")

    page = await admin.press("Save")

    assert "Saved nightly" in page.text
    after = await stored(world)
    assert after | {"version": before["version"]} == before


# --- new jobs and duplicates ----------------------------------------------------------------------


async def test_only_those_who_control_a_job_read_its_variables(world, admin, with_key):
    await world.job(action=COMMAND | {"env": {"PATH": "/opt/mine"}})
    without_exec = await with_key(scopes=["read", "write"])

    for path in ("jobs/1/edit", "jobs/new?from=1"):
        assert "PATH=/opt/mine" in (await admin.open(path)).html
        assert "/opt/mine" not in (await without_exec.open(path)).html


async def test_a_refused_duplicate_does_not_reveal_the_variables(world, with_key):
    await world.job(action=COMMAND | {"env": {"PATH": "/opt/mine"}})
    without_exec = await with_key(scopes=["read", "write"])
    await without_exec.open("jobs/new")

    page = await without_exec.press("Create job", kind="command", name="copy", **{"from": "1"})

    assert page.status == 422
    assert "/opt/mine" not in page.html


async def test_a_duplicate_of_an_older_script_keeps_its_text_and_empty_directory(world, admin):
    stored = Definition(name="old", action=ScriptAction(text="rm -f report.csv\n"))
    await jobs.create(world.services, LOCAL, [Draft(definition=stored)])
    await admin.open("jobs/1")

    await admin.click("Duplicate…")
    await admin.press("Create job")

    duplicate = await world.store.get_job(2)
    assert duplicate.definition.action.text == "rm -f report.csv\n"
    assert duplicate.definition.action.cwd is None


async def test_a_duplicate_has_all_but_the_name_the_file_and_the_start_url(world, admin):
    action = COMMAND | {"env": {"KEY": "two\nlines ", "B": "1"}}
    await world.local.post("/projects", {"name": "shop"})
    await world.job(
        action=action, project="shop", start_by_url=True, owner="a.yaml", **RARE_SETTINGS
    )
    await admin.open("jobs/1")

    await admin.click("Duplicate…")
    page = await admin.press("Create job")

    assert "Created nightly-copy" in page.text
    original = await world.store.get_job(1)
    duplicate = await world.store.get_job(2)
    assert duplicate.definition == msgspec.structs.replace(
        original.definition, name="nightly-copy", owner="", start_by_url=False
    )
    assert duplicate.project_id == original.project_id
    assert duplicate.enabled is False


@pytest.mark.parametrize("schedule", ["* 2 * * *", "the 31st of every month at 08:00"])
async def test_a_duplicate_keeps_the_meaning_of_an_imported_schedule(world, admin, schedule):
    await world.job(action=COMMAND, owner="crontab:web1", schedule=schedule)
    await admin.open("jobs/1")

    await admin.click("Duplicate…")
    await admin.press("Create job")

    assert (await world.store.get_job(2)).definition.schedule == schedule


@pytest.mark.parametrize(
    ("projects", "query", "expected"),
    [
        (["shop"], "", "shop"),
        (["shop"], "?project=1", "shop"),
        (["shop", "default"], "", "default"),
        (["shop", "zoo"], "?project=zoo", "zoo"),
    ],
)
async def test_a_new_job_and_a_new_alert_get_the_same_project(
    world, admin, projects, query, expected
):
    world.services.checks["notify"] = lambda _: None
    for name in projects:
        await world.local.post("/projects", {"name": name})

    await admin.open(f"alerts/new{query}")
    await admin.press("Create", name="ops", to="https://a.example/")
    await admin.open(f"jobs/new{query}")
    page = await admin.press("Create job", name="backup", argv="true")

    assert (await stored(world, "backup"))["project"] == expected
    assert "No alert covers this job" not in page.text


async def test_create_and_run_says_if_nothing_starts(admin):
    await admin.open("jobs/new")

    page = await admin.press("Create and run now", name="a", argv="true", run_on="each")

    assert "not started, because it runs on each machine" in page.text


# --- schedules ------------------------------------------------------------------------------------


def next_times(page):
    return re.findall(r"<b>(\d\d:[\d:]+)</b>", page.html)


def shown_values(page, name):
    [form] = [form for form in page.forms if "Save" in form["buttons"]]
    return [text for field, text in form["fields"] if field == name]


async def edit(admin, **typed):
    await admin.open("jobs/1/edit")
    return await admin.press("Save", **typed)


@pytest.mark.parametrize("fields", [{}, {"anchor_at": "2020-01-01T00:13:00Z"}, {"repeat": False}])
async def test_the_preview_of_an_interval_has_the_real_times(world, admin, fields):
    await world.job(schedule="@every 7h", **fields)
    world.clock.us += 10 * MINUTE

    planned = next_times(await admin.open("jobs/1"))
    previewed = next_times(await admin.open("jobs/1/edit"))

    assert planned
    assert previewed == planned


async def test_the_page_of_a_job_shows_the_settings_that_decide_when_it_runs(world, admin):
    await world.job(name="mail")
    then = [{"job": "mail", "delay": "5m"}]
    await world.job(end_at="2090-01-01T00:00:00Z", jitter="1m", max_running=3, then=then)

    page = await admin.open("jobs/2")

    assert "Not after 2090-01-01 00:00:00 UTC Starts later by up to 1 min" in page.text
    assert "Runs that may be active 3" in page.text
    assert "mail if it succeeded, after 5 min" in page.text


@pytest.mark.parametrize(
    ("times", "days"),
    [
        ("04:05, 16:05", "mon fri"),
        ("08:00, 17:30", "mon tue wed thu fri sat sun"),
        ("09:00, 17:30", "mon tue wed thu fri"),
        ("09:00, 12:15, 17:30", "sun"),
    ],
)
async def test_times_of_day_reopen_with_the_same_controls(world, admin, times, days):
    await world.job(action=COMMAND)
    await edit(admin, when="times", times=times, day=days.split())

    page = await admin.open("jobs/1/edit")

    assert shown_values(page, "when") == ["times"]
    assert shown_values(page, "times") == [times]
    assert shown_values(page, "day") == days.split()

    # Saving these controls again creates no third version.
    await admin.press("Save")
    assert (await stored(world))["version"] == 2

    # The times and the days can each be edited alone.
    await edit(admin, times="05:00")
    await edit(admin, day="tue")
    assert (await stored(world))["schedule"] == "0 5 * * tue"


@pytest.mark.parametrize("schedule", ["* 3-4 * * *", "0 4 * * 1-5", "0 4 1 * *", "times 04:00:30"])
async def test_other_schedules_reopen_as_text(world, admin, schedule):
    await world.job(action=COMMAND, schedule=schedule)

    page = await admin.open("jobs/1/edit")

    assert shown_values(page, "when") == ["cron"]


async def test_edited_times_do_not_replace_a_newer_schedule_in_silence(world, admin):
    await world.job(action=COMMAND, schedule="0 4 * * *")
    await admin.open("jobs/1/edit")
    await world.local.patch("/jobs/1", {"schedule": "@hourly"})

    conflict = await admin.press("Save", times="05:00")
    await admin.press("Save")

    assert "scheduled was changed too" in conflict.text
    assert (await stored(world))["schedule"] == "0 5 * * *"


async def test_the_next_run_names_the_readers_zone_if_the_job_has_another(world, admin):
    await world.job(action=COMMAND, schedule="0 12 * * *", timezone="Asia/Tokyo")

    page = await admin.open("jobs/1")

    assert "12:00, Asia/Tokyo. Next: Mon 2 Feb 03:00 UTC," in page.text


@pytest.mark.parametrize("schedule", ADDED)
async def test_added_syntax_has_a_preview_and_survives_an_edit(world, admin, schedule):
    await world.job(action=COMMAND, schedule=schedule, start_at="2020-01-01T00:00:00Z")
    before = await stored(world)

    page = await admin.open("jobs/1/edit")
    await admin.press("Save", description="new")

    first_previewed_time = re.search(r"<b>(\d\d:\d\d)", page.html)[1]
    assert f"T{first_previewed_time}:" in before["next_run"]
    after = await stored(world)
    assert after["description"] == "new"
    assert after["schedule"] == schedule
    assert after["next_run"] == before["next_run"]


async def test_the_preview_keeps_counted_days_in_a_new_zone(world, admin):
    async def previewed_days():
        page = await admin.open("jobs/1/edit")
        return re.findall(r"<li><b>([^<]+)", page.html)

    start = {"start_at": "2020-01-01", "timezone": "Europe/Berlin"}
    await world.job(action=COMMAND, schedule="every 300 days at 09:00", **start)
    days = await previewed_days()

    await world.local.patch("/jobs/1", {"timezone": "Europe/London"})

    assert days
    assert await previewed_days() == days


@pytest.mark.parametrize("times", ["7am, 7pm", "7 AM 7:00 pm", "07:00 19:00"])
async def test_times_of_day_are_read_as_in_a_schedule(world, admin, times):
    await world.job(action=COMMAND, schedule="0 4 * * *")

    await edit(admin, times=times)

    assert (await stored(world))["schedule"] == "0 7,19 * * *"


@pytest.mark.parametrize("times", ["7", "13pm", "07:00:30", "7am, soon"])
async def test_unclear_times_of_day_are_refused(world, admin, times):
    await world.job(action=COMMAND, schedule="0 4 * * *")

    page = await edit(admin, times=times)

    assert "This field is not a list of times. Write 7am" in page.text


@pytest.mark.parametrize(("schedule", "first_run"), FIRST_RUNS.items())
async def test_the_form_saves_and_previews_month_days(world, admin, schedule, first_run):
    await world.job(action=COMMAND, schedule="@every 1h", start_at=START)

    await edit(admin, cron=schedule)
    planned = next_times(await admin.open("jobs/1"))
    previewed = next_times(await admin.open("jobs/1/edit"))

    assert (await stored(world))["next_run"] == f"{first_run}:00Z"
    assert planned
    assert previewed == planned
