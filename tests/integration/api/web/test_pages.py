"""What the pages show and do, without scripts.

The clock starts at Monday 2026-02-02 02:40 UTC. `world.job()` creates `nightly` with the id 1,
whose slots (planned times) are 02:45, 02:50, and so on. `click` and `press` act on the page that
the previous step returned.
"""

import re
from datetime import datetime

import pytest

from everbell.domain.ledger.decision import UnclaimedSlot
from everbell.ports.store import OutputChunk
from support.contracts.making import SEC, decision, end

MINUTE = 60 * SEC
COMMAND = {"kind": "command", "argv": ["true"]}


def today_at(time):
    return int(datetime.fromisoformat(f"2026-02-02T{time}Z").timestamp()) * SEC


async def run_next_slot(world, output=b"", **result):
    """Let the next slot of job 1 pass and end, and return its run."""
    job = await world.store.get_job(1)
    at = job.next_slot_us
    world.clock.us = max(world.clock.us, at + 10 * SEC)
    [answer] = await world.store.decide("n", [decision(job, next_us=at + 5 * MINUTE)], at)
    [run] = answer.runs
    chunk = OutputChunk(key=run.key, attempt=1, offset=0, stream="out", at_us=at, data=output)
    await world.store.append_output([chunk] if output else [])
    await world.store.finish([end(run, started_us=at + 1000, finished_us=at + 9000, **result)], at)
    return run


def sum_of(page):
    """Return the numbers in the overview's sum of planned runs, by their label."""
    label = r"not finished|without a record|\w+"
    terms = re.findall(
        rf"<b>([\d,?]+)</b>\s*<span>(?:<svg.*?</svg>)?(?:<a .*?>)?({label})", page.html
    )
    return {words: int(number) for number, words in terms}


async def stored(world):
    return (await world.local.get("/jobs/1")).data


async def add_slots_of_every_kind(world):
    """02:45 succeeds, 02:50 fails, and 02:55 to 03:05 are missed. All later slots are on hold."""
    await world.job()
    await run_next_slot(world)
    await run_next_slot(world, state="failed", error="HTTP 502", failures="count")
    job = await world.store.get_job(1)
    missed = UnclaimedSlot(today_at("02:55"), "missed", "", until_us=today_at("03:05"), count=3)
    decided = decision(job, unclaimed_slots=(missed,), next_us=today_at("03:10"))
    await world.store.decide("n", [decided], today_at("02:55"))
    await world.local.post("/holds", {"scope": "all", "reason": "upgrade"})


async def test_the_overview_says_if_nothing_is_planned(admin):
    assert "Nothing is planned yet" in admin.page.text


async def test_the_sum_accounts_for_every_kind_of_slot(world, admin):
    await add_slots_of_every_kind(world)
    world.clock.us = today_at("03:16")

    page = await admin.open()

    assert sum_of(page) == {
        "planned": 7,
        "succeeded": 1,
        "failed": 1,
        "missed": 3,
        "skipped": 0,
        "not finished": 2,  # 03:10 and 03:15
        "without a record": 0,
    }
    assert "1 succeeded, 1 failed, 3 missed, 2 not finished." in page.text
    assert "upgrade. 2 planned runs of 1 job passed" in page.text


async def test_the_sum_counts_only_the_missed_slots_inside_its_period(world, admin):
    await add_slots_of_every_kind(world)
    world.clock.us = today_at("03:56")

    last_hour = await admin.open("?period=hour")

    assert sum_of(last_hour)["missed"] == 2  # 03:00 and 03:05


async def test_a_slot_without_a_row_is_the_headline(world, admin):
    await world.job()
    job = await world.store.get_job(1)
    # A node claims 02:45, and moves on to 03:00 without a record of 02:50 and 02:55.
    await world.store.decide("n", [decision(job, next_us=today_at("03:00"))], today_at("02:45"))
    world.clock.us = today_at("02:56")

    overview = await admin.open()
    details = await admin.click("2 planned runs without a record")

    assert "2 planned runs have no record" in overview.text
    assert "No record" in details.text


async def test_the_failed_job_its_reason_and_its_repetition_are_two_clicks_away(world, admin):
    await world.job()
    failed = await run_next_slot(
        world, output=b"no route\n", state="failed", error="HTTP 502", failures="count"
    )
    await admin.open()

    run_page = await admin.click("Failed: HTTP 502")
    retry_page = await admin.press("Retry")

    assert "no route" in run_page.text
    assert retry_page.url.startswith(f"/ui/runs/{failed.id}-")
    assert "Retrying the run" in retry_page.text


# --- the form of a job ----------------------------------------------------------------------------


async def test_a_job_is_created_from_days_and_a_shell_command(world, admin):
    await admin.click("New job")

    page = await admin.press("Create job", name="dump", argv="pg_dump | wc", day=["mon", "fri"])

    job = await stored(world)
    assert job["schedule"] == "0 4 * * mon,fri"  # the form suggests 04:00
    assert job["action"]["argv"][:2] == ["/bin/sh", "-c"]
    assert "Created dump" in page.text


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
    await world.job(name="nightly")
    await admin.open("jobs/new")
    given = {"name": "new", "argv": "true", "description": '"<b>', **typed}

    page = await admin.press("Create job", **given)

    assert page.status == 422
    assert page.invalid == [field]
    form = next(form for form in page.forms if "Create job" in form["buttons"])
    kept = {name: value for name, value in form["fields"] if name in given}
    assert kept == given


async def test_an_interval_in_the_form_becomes_the_schedule(world, admin):
    await admin.open("jobs/new")

    await admin.press("Create job", name="new", argv="true", when="every", every="90m")

    job = await stored(world)
    assert job["schedule"] == "@every 1h30m"


async def test_saving_changes_only_what_was_edited(world, admin):
    action = COMMAND | {"argv": ["printf", "a\nb $c"], "env": {"TOKEN": " s3cret ", "B": "1"}}
    rare = {"jitter": 5, "retry": {"max": 2, "multiplier": 3}, "data": {"a": [None]}}
    more = {"check": COMMAND, "then": [{"job": "x on y"}], "tags": ["a,b"], "timeout": 0.5}
    await world.job(action=action, **rare, **more)
    expected = await stored(world)
    expected["retry"]["max"] = 4
    expected["action"]["env"]["B"] = "2"

    form = await admin.open("jobs/1/edit")
    await admin.press("Save", retries="4", env="TOKEN=********\nB=2")

    assert "s3cret" not in form.html
    saved = await stored(world)
    assert saved | {"version": expected["version"]} == expected


@pytest.mark.parametrize(
    ("typed", "expected", "shown"),
    [
        (
            {"argv": "true", "umask": "027", "background": "keep"},
            {"umask": "027", "keep_background": True},
            "Keep them running",
        ),
        (
            {"kind": "http", "url": "https://a.example/", "body": " a=1\n"},
            {"body": " a=1\n"},
            "a=1",
        ),
    ],
    ids=["umask and background programs", "body"],
)
async def test_options_of_an_action_are_set_and_survive_an_edit(
    world, admin, typed, expected, shown
):
    await admin.open("jobs/new")

    created = await admin.press("Create job", name="a", **typed)
    await admin.open("jobs/1/edit")
    await admin.press("Save", name="b")

    assert shown in created.text
    job = await stored(world)
    assert job["name"] == "b"
    options = {name: job["action"][name] for name in expected}
    assert options == expected


async def test_a_secret_never_becomes_shell_code(world, admin):
    await world.local.put("/secrets/PASS", {"value": "a&b"})
    await admin.open("jobs/new")

    with_shell = await admin.press("Create job", name="a", argv="echo ${secret.PASS} | wc")
    await admin.press("Create job", argv="login --password=${secret.PASS}")

    assert with_shell.invalid == ["argv"]
    assert "under Variables" in with_shell.text
    assert (await stored(world))["action"]["argv"] == ["login", "--password=${secret.PASS}"]


async def test_a_follower_that_does_not_exist_is_named(admin):
    await admin.open("jobs/new")

    created = await admin.press("Create job", name="a", argv="true", then="laod")
    await admin.open("jobs/1/edit")
    saved = await admin.press("Save", then="lod")

    assert "Job 'laod', which should run after 'a', doesn't exist yet" in created.text
    assert "Job 'lod', which" in saved.text


async def test_saving_over_another_change_needs_a_second_try(world, admin):
    await world.job()
    await admin.open("jobs/1/edit")
    await world.local.patch("/jobs/1", {"name": "theirs"})

    conflict = await admin.press("Save", name="mine")
    assert "changed while this form was open" in conflict.text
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

    form = await person.open("jobs/new")
    sent_anyway = await person.press("Create job", name="a", kind="command", argv="id")

    assert 'value="command"' not in form.html
    assert "lacks the scope" in sent_anyway.text


# --- buttons --------------------------------------------------------------------------------------


async def test_a_job_is_held_and_released(world, admin):
    await world.job()
    await admin.open("jobs/1")

    await admin.click("Hold…")
    held = await admin.press("Hold", reason="moving")
    await admin.click("Release…")
    await admin.press("Release")

    assert "On hold by local: moving" in held.text
    assert (await world.local.get("/holds")).data == []


async def test_a_release_catches_up_by_default(world, admin):
    await world.job()
    await world.local.post("/jobs/1/hold")
    world.clock.us = today_at("02:56")

    question = await admin.open("holds/1/release")
    released = await admin.press("Release")

    assert "3 planned runs of 1 job passed" in question.text
    assert "each job catches up as after an outage" in released.text
    assert [release.choice for release in await world.store.list_releases(1)] == ["auto"]


async def test_selected_jobs_are_changed_together(world, admin):
    for name in "abc":
        await world.job(name=name)
    await admin.open("jobs")

    # Disable a and c.
    await admin.press("Disable", job=["1", "3"])
    assert "2 jobs disabled" in (await admin.press("Disable 2 jobs")).text
    assert (await admin.open("jobs?show=disabled")).html.count('<tr id="job-') == 2

    # Hold a and b.
    await admin.press("Hold…", job=["1", "2"])
    assert "2 jobs on hold" in (await admin.press("Hold")).text

    # A manual run waits for a hold, but starts although its job is disabled.
    await admin.open("jobs")
    assert "b waits for the end of a hold" in (await admin.press("Run b now")).text
    assert "c started" in (await admin.press("Run c now")).text


async def open_dialog(world, admin, link):
    """Click a link on the page of a job whose version 2 allows overlaps, and whose 02:45 failed."""
    await world.job(action=COMMAND)
    await world.local.patch("/jobs/1", {"overlap": "allow"})
    await run_next_slot(world, state="failed")
    await admin.open("jobs/1")
    await admin.click(link)


@pytest.mark.parametrize(
    ("link", "button", "typed", "shown"),
    [
        ("Run with parameters…", "Run now", {"args": "-v 'a b'"}, "-v 'a b'"),
        ("Skip or move the next run…", "Skip or move it", {"at": "18:00"}, "18:00 instead"),
        ("Override the schedule…", "Save", {"override": "@every 7m"}, "Every 7 minutes"),
    ],
)
async def test_a_dialog_of_a_job_shows_its_result(world, admin, link, button, typed, shown):
    await open_dialog(world, admin, link)

    page = await admin.press(button, **typed)

    assert shown in page.text


async def test_after_an_undo_only_the_schedule_differs_from_the_defaults(world, admin):
    await open_dialog(world, admin, "Undo version 2")

    page = await admin.press("Undo")

    settings = re.search("Settings that differ from the defaults (.*?) Alerts", page.text)[1]
    directory = "Directory Its user's home, unless that is missing or holds Everbell's files"
    assert settings == f"{directory} Schedule */5 * * * *"


async def test_deleting_the_only_job_leads_to_an_empty_list(world, admin):
    await open_dialog(world, admin, "Delete…")

    listing = await admin.press("Delete")

    assert "No job matches" in listing.text


async def test_a_ping_url_is_replaced(world, admin):
    job = await world.job(action={"kind": "external"})

    before = await admin.open("jobs/1")
    await admin.click("Replace it…")
    after = await admin.press("Replace it")

    assert job["ping_url"] in before.text
    assert job["ping_url"] not in after.text


async def test_a_run_is_cancelled(world, admin):
    await world.job(action={"kind": "external"})
    await admin.open("jobs/1")
    await admin.press("Run now")
    await admin.press("Run anyway")

    await admin.click("Cancel…")
    page = await admin.press("Cancel the run")

    assert "Run cancelled" in page.text


# --- output, lists and addresses ------------------------------------------------------------------

ESCAPE = "\x1b"
RIGHT_TO_LEFT = "\u202e"
HOSTILE_OUTPUT = (
    f"{ESCAPE}[31mred{ESCAPE}[0m <img src=x>\n"
    f"{RIGHT_TO_LEFT}back\n"
    "1%\r99%\n"  # a progress display that overwrites its line
)


async def test_names_and_output_stay_text(world, admin):
    await world.job(name="<script>a", description=f"{RIGHT_TO_LEFT}gnp.exe")
    output = HOSTILE_OUTPUT.encode() + b"x" * 10_000_000
    error = f"<b>{RIGHT_TO_LEFT}"
    run = await run_next_slot(world, output=output, state="failed", error=error, failures="count")

    # No page passes on the tags, the control characters, or the 10 MB.
    for path in ("", "jobs", "jobs/1", "runs", "holds/new?job=1", f"runs/{run.id}"):
        page = await admin.open(path)
        for unsafe in ("<script>", "<img", RIGHT_TO_LEFT, ESCAPE):
            assert unsafe not in page.html, path
        assert not re.search("<b>.u202e", page.html), path  # the error's tag, without escaping
        assert len(page.html) < 100_000, path

    # The run's page shows the output as a terminal would, and offers the rest as a download.
    run_page = await admin.open(f"runs/{run.id}")
    assert '<span class="a1">red</span> &lt;img src=x&gt;' in run_page.html
    assert ">99%<" in run_page.html
    assert "10.0 MB more in the download" in run_page.text


async def test_long_output_is_paged_with_the_right_line_numbers(world, admin):
    await world.job()
    run = await run_next_slot(world, output=b"".join(b"line %d\n" % n for n in range(1, 1001)))

    last_300 = await admin.open(f"runs/{run.id}")
    previous_300 = await admin.click("Show the 700 lines before")
    download = await admin.click("Download log")

    assert re.search(r'<ol start="701"><li[^>]*>line 701<', last_300.html)
    assert "1,000 lines" in last_300.text
    lines_401_to_700 = r'(?s)<ol start="401"><li[^>]*>line 401<.*line 700</li>\s*</ol>'
    assert re.search(lines_401_to_700, previous_300.html)
    assert download.html.count("\n") == 1000


async def test_runs_are_filtered_and_paged(world, admin):
    await world.job()
    await run_next_slot(world, state="failed", error="the first")
    for _ in range(55):  # more runs than one page shows
        await run_next_slot(world)

    first_page = await admin.open("runs")
    second_page = await admin.click("Older runs")
    only_failed = await admin.open("runs?show=failed&job=nightly")
    of_unknown_job = await admin.open("runs?name=nope")

    assert "the first" not in first_page.text
    assert "the first" in second_page.text
    assert only_failed.html.count('<tr id="run-') == 1
    assert of_unknown_job.invalid == ["name"]


async def test_an_unknown_job_gets_similar_names(world, admin):
    await world.job(name="nightly")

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
async def test_a_bad_address_gets_an_error_page(world, admin, path):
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


async def test_a_run_that_failed_with_429_names_the_remedy(world, admin):
    await world.job(action={"kind": "http", "url": "https://shop.example/"})
    refused = await run_next_slot(world, state="failed", code=429, error="HTTP 429")

    page = await admin.open(f"runs/{refused.id}")

    assert "The receiver asked for fewer calls" in page.text
    assert "callbacks.rates" in page.text
