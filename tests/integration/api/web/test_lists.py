"""The lists of jobs, runs and failed work show what was requested, in rows that differ.

A person types the filter `name`, while links set the filter `job` to an id. The clock starts at
Monday 2026-02-02 02:40 UTC, which is also the reader's time zone.
"""

import re

import pytest
from msgspec.structs import replace

from everbell.ports.store import NewJob
from everbell.shapes import input_previews
from everbell.web.runs import runs as runs_page
from support.databases.failing import end_queued

on_both_lists = pytest.mark.parametrize("path", ["runs", "failed"])


async def fail(world, name, *inputs, **fields):
    """Create a job with a failed run for each input, and return the job."""
    job = await world.job(name=name, schedule=None, **fields)
    for run_input in inputs or ({"data": 1},):
        answer = await world.local.post(f"/jobs/{job['id']}/runs", run_input)
        assert answer.status == 201, answer.text
        world.clock.us += 1_000_000
    await end_queued(world.store, world.clock.us)
    return job


async def fail_jobs_with_confusable_names(world):
    """Add `other` with the id 1, `sync-1` and `sync-10`. Return `other`."""
    other = await fail(world, "other")
    await fail(world, "sync-1")
    await fail(world, "sync-10")
    return other


def filter_fields(page):
    """Return the name and the value of each input in the filter form."""
    [form] = [form for form in page.forms if "Show" in form["buttons"]]
    return form["fields"]


def selected_options(page):
    return re.findall(r"selected>([^<]*)</option>", page.html)


def listed_jobs(page):
    return sorted(re.findall(r'<td><a href="[^"]*jobs/\d+">([^<]+)</a>', page.html))


@on_both_lists
async def test_the_filter_for_a_name_never_reads_an_id_or_a_uuid(world, admin, path):
    other = await fail_jobs_with_confusable_names(world)

    unfiltered = await admin.open(path)
    by_id = await admin.open(f"{path}?name=1")
    by_uuid = await admin.open(f"{path}?name={other['uuid']}")

    assert ["name", ""] in filter_fields(unfiltered)
    assert listed_jobs(by_id) == ["sync-1", "sync-10"]
    assert by_uuid.invalid == ["name"]


@on_both_lists
async def test_a_whole_name_wins_over_names_that_contain_it(world, admin, path):
    await fail_jobs_with_confusable_names(world)

    page = await admin.open(f"{path}?name=sync-1")

    assert listed_jobs(page) == ["sync-1"]


@on_both_lists
async def test_a_link_selects_a_job_by_id_and_the_filter_names_it(world, admin, path):
    await fail_jobs_with_confusable_names(world)

    page = await admin.open(f"{path}?job=1")

    assert listed_jobs(page) == ["other"]
    assert ["job", "1"] in filter_fields(page)
    assert "other" in selected_options(page)


async def test_the_name_of_a_job_for_each_machine_finds_the_runs_of_its_copies(world, admin):
    await world.job(name="sweep", run_on="each")
    original = await world.store.get_job(1)
    definition = replace(original.definition, name="sweep@a", run_on="host=a")
    new = NewJob(uuid="copy", project_id=1, definition=definition, next_slot_us=None, copy_of=1)
    [copy] = await world.store.add_jobs([new], world.clock.us)
    assert (await world.local.post(f"/jobs/{copy.id}/runs")).status == 201

    page = await admin.open("runs?name=sweep")

    assert listed_jobs(page) == ["sweep@a"]


async def test_tabs_and_pages_of_runs_keep_the_name(world, admin, monkeypatch):
    monkeypatch.setattr(runs_page, "SHOWN", 1)
    await fail(world, "sync-1")
    await fail(world, "other")
    await fail(world, "sync-2")
    await admin.open("runs?name=sync")

    first_page = await admin.click("Failed")
    second_page = await admin.click("Older runs")

    assert listed_jobs(first_page) == ["sync-2"]
    assert listed_jobs(second_page) == ["sync-1"]


@pytest.mark.parametrize(("link", "button"), [("Retry all…", "Retry"), ("Dismiss all…", "Dismiss")])
async def test_a_change_of_all_failed_work_keeps_to_the_name(world, admin, link, button):
    await world.local.post("/projects", {"name": "shop"})
    await fail(world, "sync-1")
    await fail(world, "sync-2")
    await fail(world, "sync-3", project="shop")
    await fail(world, "other")
    await admin.open("failed?name=sync&project=default")

    question = await admin.click(link)
    result = await admin.press(button)

    assert f"{button} 2 failed runs?" in question.text
    assert "name=sync" in result.url
    left = (await world.local.get("/failed-work/count")).data
    assert left["failed"] == 2


async def fail_reminders_for_ann_and_bob(world):
    """The inputs have 20 equal fields before `user`, and "hush" in the places for secrets."""
    common = {f"field{number}": "the same in each run" for number in range(20)}
    inputs = [
        {
            "data": common | {"api_token": f"hush{user}", "user": user},
            "args": ["--password", "hush"],
            "env": {"MODE": "hush"},
        }
        for user in ("<ann>", "bob")
    ]
    await fail(world, "remind", *inputs, action={"kind": "command", "argv": ["true"]})


async def test_failed_work_shows_how_inputs_differ_and_no_secret(world, admin):
    await fail_reminders_for_ann_and_bob(world)

    page = await admin.open("failed")

    assert 'user: "<ann>"' in page.text
    assert 'user: "bob"' in page.text
    assert "hush" not in page.html


async def test_failed_work_shows_no_input_to_another_project(world, admin, with_key):
    await world.local.post("/projects", {"name": "shop"})
    await fail_reminders_for_ann_and_bob(world)
    assert "bob" in (await admin.open("failed")).text

    outsider = await with_key(project="shop", scopes=["read"])

    assert "bob" not in (await outsider.open("failed")).text
    assert "bob" not in (await outsider.open("failed?name=remind")).text


async def test_a_large_input_is_not_read_for_the_list(world, admin, monkeypatch):
    await fail(world, "remind", {"data": "x" * input_previews.MAX_INPUT_BYTES})
    monkeypatch.setattr(type(world.store), "read_input", None)  # a call would break the page

    page = await admin.open("failed")

    assert "open the run" in page.text


async def add_three_jobs_in_utc(world):
    for name, zone in (("a", "Etc/UTC"), ("b", "Etc/UTC"), ("c", "UTC")):
        await world.job(name=name, timezone=zone)


async def test_the_readers_own_zone_is_not_named(world, admin):
    await add_three_jobs_in_utc(world)

    assert "Etc/UTC" not in (await admin.open("jobs")).text
    assert "Etc/UTC" not in (await admin.open("next")).text


async def test_a_zone_that_most_jobs_share_is_named_once_and_others_in_each_row(world, admin):
    await add_three_jobs_in_utc(world)
    for name in ("d", "e", "f", "g"):
        await world.job(name=name, timezone="Asia/Tokyo")

    page = await admin.open("jobs")

    assert page.text.count("Asia/Tokyo") == 1
    assert page.html.count("<small>UTC</small>") == 3


async def test_a_run_on_time_shows_when_it_started(world, admin):
    await fail(world, "remind")

    page = await admin.open("runs")

    assert re.search(r'<td class="r">\d\d:\d\d:\d\d</td>', page.html)


async def test_a_search_keeps_the_filter_of_a_link(admin):
    for path, name in (("runs", "node"), ("jobs", "limit"), ("jobs", "copies")):
        page = await admin.open(f"{path}?{name}=7")

        assert [name, "7"] in filter_fields(page)


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        pytest.param("jobs?self=1", "No job matches", id="an unknown parameter is ignored"),
        pytest.param("failed?cursor=x", "Invalid fields", id="an invalid cursor is refused"),
        pytest.param("audit?kind=job&target=MyJob", "No job 'MyJob'", id="an unknown job is named"),
    ],
)
async def test_a_mistyped_address_does_not_break_the_page(admin, path, expected):
    page = await admin.open(path)

    assert expected in page.text


async def test_durations_in_a_period_count_back_from_now(admin):
    page = await admin.open("account?from=2h&to=1h")

    assert "00:40 to Mon 2 Feb 01:40" in page.text


async def test_a_period_that_ends_later_today_stops_in_the_current_hour(admin):
    page = await admin.open("account?from=yesterday&to=23:59")

    assert "to Mon 2 Feb 02:" in page.text


async def test_a_report_that_ends_later_today_counts_back_from_now(admin):
    page = await admin.open("report?period=hour&to=23:59")

    assert page.status == 200
