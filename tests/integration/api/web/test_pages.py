"""What the pages show and do, without scripts."""

import re

import pytest

from everbell.domain.ledger.decision import UnclaimedSlot
from everbell.ports.store import OutputChunk
from support.contracts.making import decision, end

MINUTE = 60_000_000
COMMAND = {"kind": "command", "argv": ["true"]}


async def ran(world, job_id=1, output=b"", **result):
    """Let the next slot of a job pass and end."""
    job = await world.store.get_job(job_id)
    world.clock.us = max(world.clock.us, job.next_slot_us + 10_000_000)
    at = job.next_slot_us
    [it] = await world.store.decide("n", [decision(job, next_us=at + 5 * MINUTE)], at)
    [run] = it.runs
    chunk = OutputChunk(key=run.key, attempt=1, offset=0, stream="out", at_us=at, data=output)
    await world.store.append_output([chunk] if output else [])
    await world.store.finish([end(run, started_us=at + 1000, finished_us=at + 9000, **result)], at)
    return run


def sum_of(page):
    found = re.findall(r"<b>([\d,?]+)</b><span>(?:<svg.*?</svg>)?(\w+)", page.html)
    return {word: int(number) for number, word in found}


async def stored(world, key=1):
    return (await world.local.get(f"/jobs/{key}")).data


async def test_the_sum_accounts_for_every_kind_of_slot(world, admin):
    assert "Nothing is planned yet" in admin.page.text
    await world.job()
    await ran(world)
    await ran(world, state="failed", error="HTTP 502", failures="count")
    job = await world.store.get_job(1)
    at = job.next_slot_us
    gap = UnclaimedSlot(at, "missed", "", until_us=at + 10 * MINUTE, count=3)
    await world.store.decide(
        "n", [decision(job, unclaimed_slots=(gap,), next_us=at + 15 * MINUTE)], at
    )
    await world.local.post("/holds", {"scope": "all", "reason": "upgrade"})
    world.clock.us = at + 21 * MINUTE
    page = await admin.open()
    counts = {"succeeded": 1, "failed": 1, "missed": 3, "skipped": 0, "not": 2, "without": 0}
    assert sum_of(page) == {"planned": 7, **counts}
    assert "1 succeeded, 1 failed, 3 missed, 2 not finished." in page.text
    assert "upgrade. 2 planned runs of 1 job passed" in page.text
    # The hour begins within the range of missed slots.
    world.clock.us = at + 61 * MINUTE
    assert sum_of(await admin.open("?period=hour"))["missed"] == 2


async def test_a_slot_without_a_row_is_the_headline(world, admin):
    await world.job()
    job = await world.store.get_job(1)
    skipping = decision(job, next_us=job.next_slot_us + 15 * MINUTE)
    await world.store.decide("n", [skipping], job.next_slot_us)
    world.clock.us = job.next_slot_us + 11 * MINUTE
    page = await admin.open()
    assert "2 planned runs have no record" in page.text
    assert "No record" in (await admin.click("2 planned runs without a record")).text


async def test_the_failed_job_its_reason_and_its_repetition_are_two_clicks_away(world, admin):
    await world.job()
    failed = await ran(
        world, output=b"no route\n", state="failed", error="HTTP 502", failures="count"
    )
    await admin.open()
    assert "no route" in (await admin.click("Failed: HTTP 502")).text
    page = await admin.press("Retry")
    assert page.url.startswith(f"/ui/runs/{failed.id}-")
    assert "Retrying the run" in page.text


async def test_a_job_is_created_held_and_released(world, admin):
    await admin.click("New job")
    page = await admin.press("Create job", name="dump", argv="pg_dump | gzip", day=["mon", "fri"])
    job = await stored(world)
    assert job["schedule"] == "0 4 * * mon,fri"
    assert job["action"]["argv"][:2] == ["/bin/sh", "-c"]
    assert "Created dump" in page.text
    await admin.click("Hold…")
    assert "On hold by local: moving" in (await admin.press("Hold", reason="moving")).text
    await admin.click("Release…")
    await admin.press("Release")
    assert (await world.local.get("/holds")).data == []


async def test_the_choice_about_passed_slots_is_never_preselected(world, admin):
    await world.job()
    await world.local.post("/jobs/1/hold")
    world.clock.us += 16 * MINUTE
    assert "3 planned runs of 1 job passed" in (await admin.open("holds/1/release")).text
    assert (await admin.press("Release")).status == 422
    assert "they are skipped" in (await admin.press("Release", missed="skip")).text


@pytest.mark.parametrize(
    ("typed", "field"),
    [
        ({"name": "nightly"}, "name"),
        ({"name": ""}, "name"),
        ({"argv": "echo 'a"}, "argv"),
        ({"argv": "absent-program"}, "argv"),
        ({"kind": "http", "url": "nonsense"}, "url"),
        ({"times": "25:00"}, "times"),
        ({"when": "cron", "cron": "61 * * * *"}, "cron"),
        ({"when": "every", "every": "often"}, "every"),
        ({"timezone": "Mars/Base"}, "timezone"),
        ({"timeout": "soon"}, "timeout"),
        ({"retries": "1000"}, "retries"),
        ({"env": "A"}, "env"),
        ({"data": "{"}, "data"),
        ({"env": "T=${secret.NONE}"}, "env"),
        ({"data": '"${secret.NONE}"'}, "data"),
    ],
)
@pytest.mark.system
async def test_a_form_with_an_error_marks_the_field_and_keeps_the_rest(world, admin, typed, field):
    await world.job()
    await admin.open("jobs/new")
    given = {"name": "new", "argv": "true", "description": '"<b>', **typed}
    page = await admin.press("Create job", **given)
    assert page.status == 422
    assert page.invalid == [field]
    kept = dict(next(it for it in page.forms if "Create job" in it["buttons"])["fields"])
    assert {name: kept[name] for name in given} == given


async def test_saving_changes_only_what_was_edited(world, admin):
    action = COMMAND | {"argv": ["printf", "a\nb $c"], "env": {"TOKEN": " s3cret ", "B": "1"}}
    rare = {"jitter": 5, "retry": {"max": 2, "multiplier": 3}, "data": {"a": [None]}}
    more = {"check": COMMAND, "then": [{"job": "x on y"}], "tags": ["a,b"], "timeout": 0.5}
    await world.job(action=action, **rare, **more)
    before = await stored(world)
    assert "s3cret" not in (await admin.open("jobs/1/edit")).html
    await admin.press("Save", retries="4", env="TOKEN=********\nB=2")
    after = await stored(world)
    before["retry"]["max"], before["action"]["env"]["B"] = 4, "2"
    assert after | {"version": 1} == before


@pytest.mark.parametrize(
    ("typed", "expected", "shown"),
    [
        (
            {"argv": "true", "umask": "027", "background": "keep"},
            {"umask": "027", "keep_background": True},
            "Let them continue",
        ),
        (
            {"kind": "http", "url": "https://a.example/", "body": " a=1\n"},
            {"body": " a=1\n"},
            "a=1",
        ),
    ],
)
async def test_the_form_sets_umask_background_and_body(world, admin, typed, expected, shown):
    await admin.open("jobs/new")
    assert shown in (await admin.press("Create job", name="a", **typed)).text
    await admin.open("jobs/1/edit")
    await admin.press("Save", name="b")
    job = await stored(world)
    assert job["name"] == "b"
    assert {name: job["action"][name] for name in expected} == expected


async def test_a_secret_never_becomes_shell_code(world, admin):
    await world.local.request("PUT", "/secrets/PASS", {"value": "a&b"})
    await admin.open("jobs/new")
    page = await admin.press("Create job", name="a", argv="echo ${secret.PASS} | wc")
    assert page.invalid == ["argv"]
    assert "under Variables" in page.text
    await admin.press("Create job", argv="login --password=${secret.PASS}")
    assert (await stored(world))["action"]["argv"] == ["login", "--password=${secret.PASS}"]


async def test_a_follower_that_does_not_exist_is_named(world, admin):
    await admin.open("jobs/new")
    page = await admin.press("Create job", name="a", argv="true", then="laod")
    assert "Job 'laod', which should run after 'a', doesn't exist yet" in page.text
    await admin.open("jobs/1/edit")
    assert "Job 'lod', which" in (await admin.press("Save", then="lod")).text


async def test_saving_over_another_change_needs_a_second_try(world, admin):
    await world.job()
    await admin.open("jobs/1/edit")
    await world.local.patch("/jobs/1", {"name": "theirs"})
    assert "changed while this form was open" in (await admin.press("Save", name="mine")).text
    assert (await stored(world))["name"] == "theirs"
    await admin.press("Save")
    assert (await stored(world))["name"] == "mine"


async def test_the_preview_shows_next_slots_and_a_quiet_minute(world, admin):
    for name in "abc":
        await world.job(name=name, schedule="0 4 * * *")
    await admin.open("jobs/new")
    page = await admin.press("Preview")
    assert "Mon 2 Feb 04:00 UTC" in page.text
    assert "3 jobs start at 04:00. The quietest minute near it is 04:01" in page.text


async def test_commands_are_only_offered_with_exec(with_key):
    person = await with_key(scopes=["read", "write"])
    assert 'value="command"' not in (await person.open("jobs/new")).html
    assert (
        "lacks the scope"
        in (await person.press("Create job", name="a", kind="command", argv="id")).text
    )


async def test_selected_jobs_are_changed_together(world, admin):
    for name in "abc":
        await world.job(name=name)
    await admin.open("jobs")
    assert "2 jobs disabled" in (await admin.press("Disable", job=["1", "3"])).text
    assert (await admin.open("jobs?show=disabled")).html.count('<tr id="job-') == 2
    await admin.press("Hold…", job=["1", "2"])
    assert "2 jobs on hold" in (await admin.press("Hold")).text
    await admin.open("jobs")
    assert "b waits for the end of a hold" in (await admin.press("Run b now")).text
    assert "c started" in (await admin.press("Run c now")).text


@pytest.mark.parametrize(
    ("link", "button", "typed", "said"),
    [
        ("Run with parameters…", "Run now", {"args": "-v 'a b'"}, "-v 'a b'"),
        ("Skip or move the next run…", "Skip the run", {"at": "18:00"}, "runs at 18:00 instead"),
        ("Catch up on past runs…", "Start the runs", {"from": "2026-02-02T02:41"}, "Started 1 run"),
        ("Override the schedule…", "Save", {"override": "@every 7m"}, "Every 7 minutes"),
        ("Undo version 2", "Undo", {}, "defaults Schedule */5 * * * * Alerts"),
        ("Delete…", "Delete", {}, "No job matches"),
    ],
)
async def test_the_actions_of_a_job(world, admin, link, button, typed, said):
    await world.job(action=COMMAND)
    await world.local.patch("/jobs/1", {"overlap": "allow"})
    await ran(world, state="failed")
    await admin.open("jobs/1")
    await admin.click(link)
    assert said in (await admin.press(button, **typed)).text


async def test_a_run_is_cancelled_and_a_ping_url_replaced(world, admin):
    first = (await world.job(action={"kind": "external"}))["ping_url"]
    assert first in (await admin.open("jobs/1")).text
    await admin.click("Replace it…")
    assert first not in (await admin.press("Replace it")).text
    await admin.press("Run now")
    await admin.click("Cancel…")
    assert "Run cancelled" in (await admin.press("Cancel the run")).text


async def test_names_and_output_stay_text(world, admin):
    await world.job(name="<script>a", description="\u202egnp.exe")
    lines = b"\x1b[31mred\x1b[0m <img src=x>\n\xe2\x80\xaeback\n1%\r99%\n" + b"x" * 10_000_000
    run = await ran(world, output=lines, state="failed", error="<b>\u202e", failures="count")
    for path in ("", "jobs", "jobs/1", "runs", "holds/new?job=1", f"runs/{run.id}"):
        page = await admin.open(path)
        assert not re.search("<script>|<img|<b>.u202e|\u202e|\x1b", page.html), path
        assert len(page.html) < 100_000
    assert '<span class="a1">red</span> &lt;img src=x&gt;' in page.html
    assert ">99%<" in page.html
    assert "10.0 MB more in the download" in page.text


async def test_long_output_is_paged_with_the_right_line_numbers(world, admin):
    await world.job()
    run = await ran(world, output=b"".join(b"line %d\n" % n for n in range(1, 1001)))
    page = await admin.open(f"runs/{run.id}")
    assert re.search(r'<ol start="701"><li[^>]*>line 701<', page.html)
    assert "1,000 lines" in page.text
    page = await admin.click("Show the 700 lines before")
    assert re.search(r'(?s)<ol start="401"><li[^>]*>line 401<.*line 700</li>\s*</ol>', page.html)
    assert (await admin.click("Download log")).html.count("\n") == 1000


async def test_runs_are_filtered_and_paged(world, admin):
    await world.job()
    await ran(world, state="failed", error="the first")
    for _ in range(55):
        await ran(world)
    assert "the first" not in (await admin.open("runs")).text
    assert "the first" in (await admin.click("Older runs")).text
    page = await admin.open("runs?show=failed&job=nightly")
    assert page.html.count('<tr id="run-') == 1
    assert (await admin.open("runs?job=nope")).invalid == ["job"]


async def test_an_unknown_job_gets_similar_names(world, admin):
    await world.job()
    page = await admin.open("jobs/nihgtly")
    assert page.status == 404
    assert page.links["nightly"] == "/ui/jobs/1"


@pytest.mark.parametrize(
    "path",
    [
        "?period=x",
        "jobs?offset=-1",
        "jobs?search=%00",
        "jobs/1?at=9999-12-31T23:59",
        "runs?cursor=1",
    ],
)
async def test_a_bad_address_gets_a_page_that_says_why(world, admin, path):
    await world.job()
    page = await admin.open(path)
    assert page.status in {400, 404, 422}
    assert "text/html" in page.headers["content-type"]


async def test_times_and_colors_are_the_readers(world, admin):
    await world.job(schedule="0 2 * * *")
    await admin.open("jobs/1")
    page = await admin.press("Apply", zone="Asia/Tokyo", theme="dark")
    assert "Next: Tue 3 Feb 11:00" in page.text
    assert 'data-theme="dark"' in page.html


async def test_a_run_that_failed_with_429_names_the_remedies(world, admin):
    await world.job(action={"kind": "http", "url": "https://shop.example/"})
    refused = await ran(world, state="failed", code=429, error="HTTP 429")

    page = await admin.open(f"runs/{refused.id}")

    assert "The receiver asked for fewer calls" in page.text
    assert "--retries" in page.text
    assert "callbacks.rates" in page.text
