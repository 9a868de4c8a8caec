"""The problem comes first: the headline, each job's cause, and the button that helps.

`admin.open()` without a path opens the overview. The clock starts on Monday, 2026-02-02, at 02:40
UTC. Jobs get the ids 1, 2 and so on. By default they are due every five minutes, first at 02:45.
"""

import re
from unittest.mock import patch

import pytest

from everbell.compat.systemd.conditions import ANALYZE, check_of
from everbell.core.alerts.alerts import enqueue, messages
from everbell.domain.alerts.alerts import AlertEvent
from everbell.domain.health.facts import Problem
from everbell.domain.health.server import ServerProblem
from everbell.ports.store import OutputChunk
from support.contracts.making import decision, end, node

MINUTE = 60_000_000
FAILED = {"state": "failed", "error": "exit code 1", "failures": "count"}


async def claim_next_slot(world, job):
    at = job.next_slot_us
    [decided] = await world.store.decide("n", [decision(job, next_us=at + 5 * MINUTE)], at)
    [run] = decided.runs
    return run


async def ran(world, job_id=1, output=b"\n", stream="err", **result):
    """Run a job's next slot, by default with success, and move the clock past it."""
    job = await world.store.get_job(job_id)
    at = job.next_slot_us
    world.clock.us = max(world.clock.us + MINUTE, at + MINUTE)
    run = await claim_next_slot(world, job)
    await world.store.append_output([OutputChunk(run.key, 1, 0, stream, at, output)])
    await world.store.finish([end(run, started_us=at, finished_us=at + 9000, **result)], at)
    return run


def headline(page):
    return " ".join(re.search("(?s)<h1[^>]*>(.*?)</h1>", page.html)[1].split())


@pytest.fixture
async def two_jobs(world, admin):
    """The job `backup`, which has succeeded once, and `other`."""
    await world.job(name="backup")
    await world.job(name="other")
    await ran(world)


@pytest.fixture
async def failed_run(world, two_jobs):
    """The second run of `backup`. Its last line of output needs escaping."""
    return await ran(world, output=b"start\n<b>`disk` full</b>\n", **FAILED)


async def test_the_headline_counts_the_jobs_that_are_fine_or_need_attention(world, admin, two_jobs):
    assert headline(await admin.open()) == "All 2 jobs are fine"

    await ran(world, **FAILED)

    assert headline(await admin.open()) == "1 job needs attention"


async def test_a_failure_shows_its_error_and_its_last_line(admin, failed_run):
    overview = await admin.open()
    job_page = await admin.open("jobs/1")
    run_page = await admin.open(f"runs/{failed_run.id}")

    for page in (overview, job_page, run_page):
        assert "exit code 1: <samp>&lt;b&gt;`disk` full&lt;/b&gt;</samp>" in page.html, page.url
    # Only the detailed pages compare the run with the last success.
    assert "Since then: same version." not in overview.html
    assert "Since then: same version." in job_page.html
    assert "Since then: same version." in run_page.html


async def test_only_those_who_may_retry_a_failed_run_get_the_button(admin, with_key, failed_run):
    reader = await with_key(scopes=["read"])
    readers_overview = await reader.open()
    assert "Open the run" in readers_overview.text
    assert "Retry" not in readers_overview.text

    await admin.open()
    assert "Retrying the run" in (await admin.press("Retry: backup")).text


async def test_only_a_failure_after_an_edit_links_to_that_edit(world, admin, failed_run):
    assert "Show what changed" not in (await admin.open(f"runs/{failed_run.id}")).links

    await world.local.patch("/jobs/1", {"timeout": 3600})
    failed_again = await ran(world, **FAILED)

    for path in ("jobs/1", f"runs/{failed_again.id}"):
        assert (await admin.open(path)).links["Show what changed"] == "/ui/jobs/1/history#v2"
    history = await admin.click("Show what changed")
    _, _, from_version_2 = history.html.partition('id="v2"')
    assert "+1h" in from_version_2  # the new timeout


CONDITION = "ConditionPathExists=/none"


@pytest.mark.parametrize("argv", [check_of([CONDITION], "")["argv"], [*ANALYZE, CONDITION]])
async def test_the_pages_name_the_conditions_of_a_timer(world, admin, argv):
    await world.job(check={"kind": "command", "argv": argv})

    run = await ran(world, output=b"<A> not met\n", state="skipped", reason="nothing_to_do")

    for path in (f"runs/{run.id}", "jobs/1"):
        assert "nothing to do: <samp>&lt;A&gt; not met</samp>" in (await admin.open(path)).html
    assert f"Conditions {CONDITION}" in admin.page.text
    assert "systemd-analyze" not in admin.page.text


def limit_timeline_rows(monkeypatch, rows):
    """Set how many jobs get their own row. Two or more further jobs share the row `rest`."""
    monkeypatch.setattr("everbell.web.health.overview.NEXT", rows)


def has_planned_runs(page, *, row):
    """Return whether the timeline's row `all` or `rest` draws planned runs (the CSS class `kp`)."""
    return 'class="kp"' in page.html.partition(f'id="{row}"')[2].partition("</tr>")[0]


@pytest.fixture
async def timeline_of_three_jobs(world, admin, monkeypatch):
    """Only `z` (job 1) has a schedule. Its name is the last, so it is the first to lose its row."""
    limit_timeline_rows(monkeypatch, 2)
    await world.job(name="z", schedule="@hourly")
    await world.job(name="b", schedule=None)
    await world.job(name="c", schedule=None)


async def hold_job_1_for_two_hours(admin):
    await admin.open("holds/new?job=1")
    await admin.press("Hold", ends="until", until="in 2h", then="skip")


async def test_the_row_of_a_held_job_plans_runs_after_the_hold(admin, timeline_of_three_jobs):
    assert has_planned_runs(await admin.open(), row="all")

    await hold_job_1_for_two_hours(admin)

    page = await admin.open()
    held_and_planned_slots = r" z [^.]*on hold[^.]*planned[^.]* On hold by local"
    assert "more job" not in page.text
    assert re.search(held_and_planned_slots, page.text)


async def test_a_global_hold_leaves_no_plans(world, admin, monkeypatch, timeline_of_three_jobs):
    # With a fourth job, `z` is part of the row `rest`, which plans the runs after its hold.
    await hold_job_1_for_two_hours(admin)
    await world.job(name="d", schedule=None)
    page = await admin.open()
    assert "2 more jobs" in page.text
    assert has_planned_runs(page, row="rest")

    # A global hold without an end leaves no planned run.
    await admin.open("holds/new")
    page = await admin.press("Hold", scope="all")
    assert not has_planned_runs(page, row="all")
    assert not has_planned_runs(page, row="rest")

    # In its own row, `z` has no count of planned slots after that of the held ones.
    limit_timeline_rows(monkeypatch, 4)
    only_held_slots = r" z \d+ on hold Mon"
    assert re.search(only_held_slots, (await admin.open()).text)


async def test_the_overview_names_held_jobs_before_any_run_has_passed(world, admin, with_key):
    for name in ("backup", "report", "other", "fourth"):
        await world.job(name=name)
    reader = await with_key(scopes=["read"])
    assert "are fine" in (await admin.open()).text

    # One held job gets its own line.
    await world.local.post("/holds", {"scope": "job", "target": "backup"})
    assert "1 job is on hold Failed work backup On hold by local" in (await admin.open()).text
    assert "Release…" not in (await reader.open()).text

    # Four held jobs share a line.
    for name in ("report", "other", "fourth"):
        await world.local.post("/holds", {"scope": "job", "target": name})
    assert "4 jobs are on hold: backup, report" in (await admin.open()).text
    assert "Release…" not in (await reader.open()).links

    # Its link releases them all.
    await admin.click("Release…")
    await admin.press("Release", missed="skip")
    assert "are fine" in (await admin.open()).text


async def test_a_jobs_page_begins_with_what_it_runs_and_its_last_output(world, admin):
    await world.job(action={"kind": "command", "argv": ["pg_dump", "shop"]})
    await ran(world, output=b"early\n" + b"line\n" * 20 + b"9%\r\x1b[32mdone\n")

    text = (await admin.open("jobs/1")).text

    assert text.index("pg_dump shop") < text.index("done") < text.index("Past runs")
    assert "early" not in text


async def test_jobs_are_in_the_order_of_their_next_start(world, admin):
    await world.job(name="a-boot", schedule=None, tags=["@reboot"])
    await world.job(name="b-later", schedule="@every 3h")
    await world.job(name="c-sooner", schedule="@every 2h")

    _, _, text = (await admin.open()).text.partition("All 3 jobs are fine")
    assert text.index("c-sooner") < text.index("b-later") < text.index("a-boot")
    assert "When its machine starts" in text

    page = await admin.press("Skip once: c-sooner")
    assert page.url.removesuffix("?") == "/ui/"  # newer Pythons keep an empty query
    assert "Skipped c-sooner at" in page.text
    assert page.text.index("b-later") < page.text.index("c-sooner")


async def test_a_waiting_run_has_all_times_in_the_readers_zone(world, admin):
    await world.job()
    await admin.open("jobs/1/skip")

    await admin.press("Skip or move it", at="18:00")

    [run] = (await world.local.get("/runs?state=queued")).data
    assert "Starts at 18:00" in (await admin.open(f"runs/{run['id']}")).text


async def test_a_held_run_offers_the_release_to_those_who_may(world, admin, with_key):
    await world.job()
    run_path = "runs/" + (await world.local.post("/jobs/1/runs")).data["id"]
    await world.local.post("/holds", {"scope": "all", "reason": "upgrade"})
    operator = await with_key(scopes=["read", "run", "write"])

    # An operator may not release a global hold, and no page offers it.
    for path in (run_path, "jobs/1", "jobs", ""):
        assert "holds/1/release" not in (await operator.open(path)).html
        assert operator.page.status == 200
    assert (await operator.open("holds/1/release")).status == 403

    # The administrator releases it, and only the job is held.
    await admin.open("holds/1/release")
    await admin.press("Release")
    await world.local.post("/jobs/1/hold")

    # The operator releases that hold from the run's page, and returns there.
    assert "Waiting until the hold by local is released" in (await operator.open(run_path)).text
    assert (await operator.click("Release…")).links["Keep the hold"] == f"/ui/{run_path}"
    page = await operator.press("Release")
    assert page.url == f"/ui/{run_path}"
    assert "Release…" not in page.links


async def test_the_messages_of_an_alert_name_their_jobs(world, admin):
    for name in ("backup", "invoices", "report"):
        await world.job(name=name)
    world.services.checks["notify"] = lambda _: None
    await world.job(name="ops", schedule=None, action={"kind": "notify", "to": ["a@example.com"]})
    alert = await world.store.get_job(4)
    runs = [await ran(world, job_id, **FAILED) for job_id in (1, 2, 3)]
    for run, name in zip(runs, ("backup", "invoices", "report"), strict=True):
        event = AlertEvent("failure", run.id, run.key.job_id, name, world.clock.us, failures=2)
        found = await messages(world.store, world.clock, alert, event, f"after {run.id}")
        await enqueue(world.store, world.clock, found)
    world.clock.us += 30 * MINUTE

    text = (await admin.open("alerts/4")).text

    # The first failure has its own message, and the others share a summary.
    assert "invoices failed, report failed" in text
    assert text.count("backup") == 1
    assert runs[0].id not in text


async def test_the_headline_counts_disabled_jobs(world, admin):
    for name in "abc":
        await world.job(name=name)

    await world.local.patch("/jobs/1", {"enabled": False})
    assert headline(await admin.open()) == "2 jobs are fine, 1 is disabled"

    await world.local.patch("/jobs/2", {"enabled": False})
    assert headline(await admin.open()) == "1 job is fine, 2 are disabled"

    await world.local.patch("/jobs/3", {"enabled": False})
    assert headline(await admin.open()) == "All jobs are disabled"


async def test_the_headline_names_an_offline_machine_while_jobs_need_it(world, admin, with_key):
    online, offline = world.clock.us + 9 * MINUTE, world.clock.us - 9 * MINUTE
    for name, lease in (("main", online), ("nas7", offline), ("spare", offline)):
        fields = {"labels": (f"host={name}", "os=any"), "roles": ("worker",)}
        await world.store.heartbeat(node(name, lease=lease, **fields))
    await world.job(name="anywhere", run_on="os=any")
    assert headline(await admin.open()) == "Your job is fine"

    await world.job(name="backup", run_on="host=nas7")

    assert headline(await admin.open()) == "nas7 is offline"
    assert "1 job needs it" in admin.page.text
    tenant = await with_key(scopes=["read"], project="default")
    assert headline(await tenant.open()) == "A machine is offline"


async def test_a_node_that_cannot_write_comes_before_failed_jobs(world, admin, with_key):
    await world.job(name="backup")
    await ran(world, **FAILED)
    problem = ServerProblem("cannot_write", "db1", "/srv is full")
    object.__setattr__(world.services, "own_problems", lambda: [problem])

    page = await admin.open()

    assert headline(page) == "db1 can&#39;t write to the database"
    assert "/srv is full" in page.text
    assert 'id="job-1"' in page.html  # the failed job is still listed
    tenant = await with_key(scopes=["read"], project="default")
    tenants_page = await tenant.open()
    assert "db1 " not in tenants_page.text
    assert "/srv" not in tenants_page.text


async def test_a_failure_shows_standard_output_or_else_where_it_was_redirected(world, admin):
    await world.job(action={"kind": "command", "argv": ["sh", "-c", "backup >> /var/x.log 2>&1"]})

    await ran(world, output=b"ERROR: no NAS\n", stream="out", **FAILED)
    assert "<samp>ERROR: no NAS</samp>" in (await admin.open()).html

    silent_run = await ran(world, **FAILED)
    assert "redirects output to /var/x.log" in (await admin.open(f"runs/{silent_run.id}")).text


async def test_the_page_of_a_hanging_job_opens(world, admin):
    await world.job()
    job = await world.store.get_job(1)
    run = await claim_next_slot(world, job)
    hanging = Problem(
        job=job, code="hanging", since_us=job.next_slot_us, cause="it hangs", hint="", blocker=run
    )

    with patch("everbell.web.jobs.job.job_health.problems_of", return_value=[hanging]):
        assert "Stalled: it hangs" in (await admin.open("jobs/1")).text


async def test_a_parked_job_promises_no_next_runs(world, admin):
    await world.job(on_failure={"park_after": 1})
    assert "Next runs" in (await admin.open("jobs/1")).text

    await ran(world, park_after=1, **FAILED)

    page = await admin.open("jobs/1")
    assert "Stopped after 1 failure" in page.text
    assert "Next runs" not in page.text


async def test_a_disabled_job_does_not_return_with_the_end_of_its_hold(world, admin):
    await world.job()
    await hold_job_1_for_two_hours(admin)

    page = await admin.press("Disable")

    assert "UTC. Disabled. " in page.text  # the end of the hold is followed by no next run


async def test_a_run_names_the_day_of_a_later_end(world, admin):
    await world.job()
    job = await world.store.get_job(1)
    at = job.next_slot_us
    run = await claim_next_slot(world, job)
    await world.store.finish([end(run, started_us=at, finished_us=at + 24 * 60 * MINUTE)], at)

    page = await admin.open(f"runs/{run.id}")

    assert "Started 02:45:00.000 Ended Tue 3 Feb 02:45:00.000" in page.text


async def test_links_work_on_a_page_that_was_opened_by_name(world, admin):
    await world.job(name="db_dump v1.2")
    await ran(world, cpu_ms=5)

    await admin.open("jobs/db_dump%20v1.2")

    assert (await admin.click("CPU time")).status == 200
    assert (await admin.press("Disable")).url == "/ui/jobs/1"
