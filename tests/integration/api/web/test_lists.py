"""The lists of jobs, runs and failed work show what was requested, in rows that differ."""

import re

import pytest
from msgspec.structs import replace

from everbell.ports.store import NewJob
from everbell.shapes import input_previews
from everbell.web.runs import runs as runs_page
from support.databases.failing import end_queued


async def fail(world, name, *inputs, **fields):
    """Create a job with a failed run for each input, and return the job."""
    job = await world.job(name=name, schedule=None, **fields)
    for run_input in inputs or ({"data": 1},):
        answer = await world.local.post(f"/jobs/{job['id']}/runs", run_input)
        assert answer.status == 201, answer.text
        world.clock.us += 1_000_000
    await end_queued(world.store, world.clock.us)
    return job


def filter_fields(page):
    return next(form["fields"] for form in page.forms if "Show" in form["buttons"])


def listed_jobs(page):
    return sorted(re.findall(r'<td><a href="[^"]*jobs/\d+">([^<]+)</a>', page.html))


@pytest.mark.parametrize("path", ["runs", "failed"])
async def test_the_field_for_a_name_never_reads_an_id(world, admin, path):
    other = await fail(world, "other")
    number = other["id"]
    await fail(world, f"sync-{number}")
    await fail(world, f"sync-{number}0")

    assert ["name", ""] in filter_fields(await admin.open(path))
    assert listed_jobs(await admin.open(f"{path}?name={number}")) == [
        f"sync-{number}",
        f"sync-{number}0",
    ]
    assert listed_jobs(await admin.open(f"{path}?name=sync-{number}")) == [f"sync-{number}"]
    assert (await admin.open(f"{path}?name={other['uuid']}")).invalid == ["name"]

    linked = await admin.open(f"{path}?job={number}")
    assert listed_jobs(linked) == ["other"]
    assert ["job", str(number)] in filter_fields(linked)
    assert re.search(r"selected>other</option>", linked.html)


async def test_the_name_of_a_job_for_each_machine_finds_the_runs_of_its_copies(world, admin):
    await world.job(name="sweep", run_on="each")
    original = await world.store.get_job(1)
    definition = replace(original.definition, name="sweep@a", run_on="host=a")
    new = NewJob(uuid="copy", project_id=1, definition=definition, next_slot_us=None, copy_of=1)
    [copy] = await world.store.add_jobs([new], world.clock.us)
    assert (await world.local.post(f"/jobs/{copy.id}/runs")).status == 201
    assert listed_jobs(await admin.open("runs?name=sweep")) == ["sweep@a"]


async def test_tabs_and_pages_of_runs_keep_the_name(world, admin, monkeypatch):
    monkeypatch.setattr(runs_page, "SHOWN", 1)
    await fail(world, "sync-1")
    await fail(world, "other")
    await fail(world, "sync-2")
    await admin.open("runs?name=sync")
    assert listed_jobs(await admin.click("Failed")) == ["sync-2"]
    assert listed_jobs(await admin.click("Older runs")) == ["sync-1"]


@pytest.mark.parametrize(("link", "button"), [("Retry all…", "Retry"), ("Dismiss all…", "Dismiss")])
async def test_a_change_of_all_failed_work_keeps_to_the_name(world, admin, link, button):
    await world.local.post("/projects", {"name": "shop"})
    await fail(world, "sync-1")
    await fail(world, "sync-2")
    await fail(world, "sync-3", project="shop")
    await fail(world, "other")
    await admin.open("failed?name=sync&project=default")
    assert f"{button} 2 failed runs?" in (await admin.click(link)).text
    assert "name=sync" in (await admin.press(button)).url
    assert (await world.local.get("/failed-work/count")).data["failed"] == 2


async def test_failed_work_shows_how_inputs_differ_and_no_secret(world, admin, with_key):
    await world.local.post("/projects", {"name": "shop"})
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
    page = await admin.open("failed")
    assert 'user: "<ann>"' in page.text
    assert 'user: "bob"' in page.text
    assert "hush" not in page.html

    outsider = await with_key(project="shop", scopes=["read"])
    assert "bob" not in (await outsider.open("failed")).text
    assert "bob" not in (await outsider.open("failed?name=remind")).text


async def test_a_large_input_is_not_read_for_the_list(world, admin, monkeypatch):
    await fail(world, "remind", {"data": "x" * input_previews.MAX_INPUT_BYTES})
    monkeypatch.setattr(type(world.store), "read_input", None)
    assert "open the run" in (await admin.open("failed")).text


async def test_a_zone_that_most_jobs_share_is_named_once_if_at_all(world, admin):
    for name, zone in (("a", "Etc/UTC"), ("b", "Etc/UTC"), ("c", "UTC")):
        await world.job(name=name, timezone=zone)
    assert "Etc/UTC" not in (await admin.open("jobs")).text
    assert "Etc/UTC" not in (await admin.open("next")).text
    for name in "defg":
        await world.job(name=name, timezone="Asia/Tokyo")
    page = await admin.open("jobs")
    assert page.text.count("Asia/Tokyo") == 1
    assert page.html.count("<small>UTC</small>") == 3


async def test_a_run_on_time_shows_when_it_started(world, admin):
    await fail(world, "remind")
    assert re.search(r'<td class="r">\d\d:\d\d:\d\d</td>', (await admin.open("runs")).html)


async def test_a_search_keeps_the_filter_of_a_link(admin):
    for path, name in (("runs", "node"), ("jobs", "limit"), ("jobs", "copies")):
        page = await admin.open(f"{path}?{name}=7")
        [form] = [form for form in page.forms if "Show" in form["buttons"]]
        assert [name, "7"] in form["fields"]


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("jobs?self=1", "No job matches"),
        ("failed?cursor=x", "Invalid fields"),
        ("audit?kind=job&target=MyJob", "No job 'MyJob'"),
        ("account?from=2h&to=1h", "00:40 to Mon 2 Feb 01:40"),
        ("account?from=yesterday&to=23:59", "to Mon 2 Feb 02:"),
    ],
)
async def test_an_address_that_was_typed(admin, path, expected):
    assert expected in (await admin.open(path)).text


async def test_a_report_that_ends_later_today_counts_back_from_now(admin):
    assert (await admin.open("report?period=hour&to=23:59")).status == 200
