"""The form of a job changes what was edited, and nothing else."""

import re
from typing import get_args

import msgspec
import pytest

from everbell.domain.job import Action, Dst, Expect, Misfire, Needs, NotifyAction, OnFailure, Retry
from everbell.shapes.job import Fallbacks, JobIn, as_body, patched, to_draft
from everbell.web.jobs.job_fields import FIELDS, patch_of, texts_of
from support.schedules.schedule_texts import ADDED

COMMAND = {"kind": "command", "argv": ["true"]}
HTTP = {"kind": "http", "url": "https://a.example/"}


async def stored(world, key=1):
    return (await world.local.get(f"/jobs/{key}")).data


async def test_two_forms_keep_each_others_edits(world, admin):
    await world.job(action=COMMAND)
    await admin.open("jobs/1/edit")
    theirs = {"action": {"argv": ["fixed"]}, "schedule": "@daily", "tags": ["a"]}
    await world.local.patch("/jobs/1", theirs)
    page = await admin.press("Save", description="mine", tags="b")
    assert page.invalid == ["tags"]
    assert "It is now a." in page.text
    await admin.press("Save")
    job = await stored(world)
    assert job["action"]["argv"] == ["fixed"]
    assert job["schedule"] == "@daily"
    assert job["description"] == "mine"
    assert job["tags"] == ["b"]


async def test_an_edit_of_a_replaced_action_is_not_dropped(world, admin):
    await world.job(action=COMMAND)
    await admin.open("jobs/1/edit")
    await world.local.patch("/jobs/1", {"action": HTTP})
    assert "The way the job runs was changed" in (await admin.press("Save", argv="mine")).text
    await admin.press("Save")
    assert (await stored(world))["action"]["argv"] == ["mine"]


@pytest.mark.parametrize(
    ("body", "typed", "expected"),
    [("a\r\nb\rc\n", "a\r\nb\r\nc\r\n", "a\r\nb\rc\n"), ("a\r\nb", "a\r\nc", "a\r\nc")],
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
    await admin.press("Create job", name="a", argv=typed)
    assert (await stored(world))["action"]["argv"] == argv


async def test_a_form_sent_without_a_session_says_so_and_is_returned_to(world, admin):
    await world.job()
    await admin.open("jobs/1/edit")
    admin.cookies.clear()
    page = await admin.press("Save", name="mine")
    assert "nothing was saved" in page.text
    assert page.url == "/ui/sign-in?back=jobs%2F1%2Fedit"


RARE = {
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
ACTIONS = [
    HTTP | {"success": ["2xx", "404"], "batch": True, "format": "scheduler0"},
    {"kind": "script", "text": "echo", "interpreter": "bash", "args": ["a b", "$c"]},
    {"kind": "python", "function": "a:b", "args": [1], "kwargs": {"a": None}, "mode": "thread"},
    {"kind": "queue", "driver": "a", "data": {"a": 1}, "max_length": 0},
]


@pytest.mark.parametrize("action", ACTIONS, ids=lambda it: it["kind"])
def test_the_fields_of_a_job_create_the_same_job(action):
    draft, _ = to_draft({"name": "a", "action": action, **RARE})
    texts = texts_of(as_body(draft))
    other, _ = to_draft({"name": "b", "action": COMMAND})
    patch = patch_of(as_body(other), texts, edited=texts)
    assert to_draft(patched(other, patch, Fallbacks(zone="UTC", retry_max=0)))[0] == draft


async def test_the_form_has_every_field_of_a_job(admin):
    elsewhere = {"schedule", "project", "override", "start_by_url", "start_url_number"}
    elsewhere |= {"action/url_number", "owner", "action/app", "action/retired"}  # set by programs
    elsewhere |= {"action/of", "action/own_kwargs"}
    paths = {it.encode_name for it in msgspec.structs.fields(JobIn)} - {"action"}
    parts = {
        "retry": Retry,
        "misfire": Misfire,
        "dst": Dst,
        "on_failure": OnFailure,
        "needs": Needs,
        "expect": Expect,
    }
    actions = [("action", it) for it in get_args(Action) if it is not NotifyAction]
    for name, kind in (*parts.items(), *actions):
        inner = (it.encode_name.removesuffix("_s") for it in msgspec.structs.fields(kind))
        paths = paths - {name} | {f"{name}/{it}" for it in inner}
    paths = paths - {"action/tls"} | {"action/tls/ca", "action/tls/client"}
    assert paths - elsewhere == {it.path for it in FIELDS.values()}
    page = await admin.open("jobs/new")
    assert [name for name in FIELDS if f'name="{name}"' not in page.html] == []


@pytest.mark.parametrize("action", ACTIONS[:2], ids=lambda it: it["kind"])
async def test_saving_an_untouched_form_changes_nothing(world, admin, action):
    await world.job(action=action, **RARE)
    before = await stored(world)
    await admin.open("jobs/1/edit")
    assert "Saved nightly" in (await admin.press("Save")).text
    assert await stored(world) | {"version": 1} == before


async def test_only_those_who_control_a_job_read_its_variables(world, admin, with_key):
    await world.job(action=COMMAND | {"env": {"PATH": "/opt/mine"}})
    person = await with_key(scopes=["read", "write"])
    for path in ("jobs/1/edit", "jobs/new?from=1"):
        assert "PATH=/opt/mine" in (await admin.open(path)).html
        assert "/opt/mine" not in (await person.open(path)).html
    await person.open("jobs/new")
    page = await person.press("Create job", kind="command", name="copy", **{"from": "1"})
    assert page.status == 422
    assert "/opt/mine" not in page.html


async def test_a_duplicate_has_all_but_the_name_the_file_and_the_start_url(world, admin):
    action = COMMAND | {"env": {"KEY": "two\nlines ", "B": "1"}}
    await world.local.post("/projects", {"name": "shop"})
    await world.job(action=action, project="shop", start_by_url=True, owner="a.yaml", **RARE)
    await admin.open("jobs/1")
    await admin.click("Duplicate…")
    assert "Created nightly-copy" in (await admin.press("Create job")).text
    first, second = [await world.store.get_job(it) for it in (1, 2)]
    own = {"name": "nightly-copy", "owner": "", "start_by_url": False}
    assert second.definition == msgspec.structs.replace(first.definition, **own)
    assert second.project_id == first.project_id
    assert second.enabled is False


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


@pytest.mark.parametrize("fields", [{}, {"anchor_at": "2020-01-01T00:13:00Z"}, {"repeat": False}])
async def test_the_preview_of_an_interval_has_the_real_times(world, admin, fields):
    def times(page):
        return re.findall(r"<b>(\d\d:[\d:]+)</b>", page.html)

    await world.job(schedule="@every 7h", **fields)
    world.clock.us += 600_000_000
    planned = times(await admin.open("jobs/1"))
    assert planned
    assert times(await admin.open("jobs/1/edit")) == planned


async def test_create_and_run_says_if_nothing_starts(admin):
    await admin.open("jobs/new")
    page = await admin.press("Create and run now", name="a", argv="true", run_on="each")
    assert "not started, because it runs on each machine" in page.text


async def test_the_page_of_a_job_shows_the_settings_that_decide_when_it_runs(world, admin):
    await world.job(name="mail")
    then = [{"job": "mail", "delay": "5m"}]
    await world.job(end_at="2090-01-01T00:00:00Z", jitter="1m", max_running=3, then=then)
    text = (await admin.open("jobs/2")).text
    assert "Not after 2090-01-01 00:00:00 UTC Starts later by up to 1 min" in text
    assert "Runs that may be active 3" in text
    assert "mail if it succeeded, after 5 min" in text


def shown_values(page, name):
    [form] = [form for form in page.forms if "Save" in form["buttons"]]
    return [text for field, text in form["fields"] if field == name]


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
    typed = {"when": ["times"], "times": [times], "day": days.split()}
    await admin.open("jobs/1/edit")
    await admin.press("Save", **typed)
    page = await admin.open("jobs/1/edit")
    assert {name: shown_values(page, name) for name in typed} == typed
    await admin.press("Save")
    assert (await stored(world))["version"] == 2
    for edit in ({"times": "05:00"}, {"day": "tue"}):
        await admin.open("jobs/1/edit")
        await admin.press("Save", **edit)
    assert (await stored(world))["schedule"] == "0 5 * * tue"


@pytest.mark.parametrize("schedule", ["* 3 * * *", "0 4 * * 1-5", "0 4 1 * *", "times 04:00:30"])
async def test_other_schedules_reopen_as_text(world, admin, schedule):
    await world.job(action=COMMAND, schedule=schedule)
    assert shown_values(await admin.open("jobs/1/edit"), "when") == ["cron"]


async def test_edited_times_do_not_replace_a_newer_schedule_in_silence(world, admin):
    await world.job(action=COMMAND, schedule="0 4 * * *")
    await admin.open("jobs/1/edit")
    await world.local.patch("/jobs/1", {"schedule": "@hourly"})
    assert "scheduled was changed too" in (await admin.press("Save", times="05:00")).text
    await admin.press("Save")
    assert (await stored(world))["schedule"] == "0 5 * * *"


async def test_the_next_run_names_the_readers_zone_if_the_job_has_another(world, admin):
    await world.job(action=COMMAND, schedule="0 12 * * *", timezone="Asia/Tokyo")
    text = (await admin.open("jobs/1")).text
    assert "12:00, Asia/Tokyo. Next: Mon 2 Feb 03:00 UTC," in text


@pytest.mark.parametrize("schedule", ADDED)
async def test_added_syntax_has_a_preview_and_survives_an_edit(world, admin, schedule):
    await world.job(action=COMMAND, schedule=schedule, start_at="2020-01-01T00:00:00Z")
    before = await stored(world)

    page = await admin.open("jobs/1/edit")
    await admin.press("Save", description="new")

    assert re.search(r"<b>(\d\d:\d\d)", page.html)[1] == before["next_run"][11:16]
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
    await admin.open("jobs/1/edit")

    await admin.press("Save", times=times)

    assert (await stored(world))["schedule"] == "0 7,19 * * *"


@pytest.mark.parametrize("times", ["7", "13pm", "07:00:30", "7am, soon"])
async def test_unclear_times_of_day_are_refused(world, admin, times):
    await world.job(action=COMMAND, schedule="0 4 * * *")
    await admin.open("jobs/1/edit")

    page = await admin.press("Save", times=times)

    assert "This field is not a list of times. Write 7am" in page.text
