"""The problem comes first: the headline, each job's cause, and the button that helps."""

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


async def ran(world, job_id=1, errors=b"", stream="err", **result):
    job = await world.store.get_job(job_id)
    at = job.next_slot_us
    world.clock.us = max(world.clock.us + MINUTE, at + MINUTE)
    [it] = await world.store.decide("n", [decision(job, next_us=at + 5 * MINUTE)], at)
    [run] = it.runs
    await world.store.append_output([OutputChunk(run.key, 1, 0, stream, at, errors or b"\n")])
    await world.store.finish([end(run, started_us=at, finished_us=at + 9000, **result)], at)
    return run


def headline(page):
    return " ".join(re.search("(?s)<h1[^>]*>(.*?)</h1>", page.html)[1].split())


async def test_the_headline_counts_the_jobs_and_each_has_its_cause_and_button(
    world, admin, with_key
):
    await world.job(name="backup")
    await world.job(name="other")
    await ran(world)
    assert headline(await admin.open()) == "All 2 jobs are fine"
    failed = await ran(world, errors=b"start\n<b>`disk` full</b>\n", **FAILED)
    page = await admin.open()
    assert headline(page) == "1 job needs attention"
    for path in ("", "jobs/1", f"runs/{failed.id}"):
        html = (await admin.open(path)).html
        assert "exit code 1: <samp>&lt;b&gt;`disk` full&lt;/b&gt;</samp>" in html
        assert ("Since then: same version." in html) == bool(path)
    reader = await with_key(scopes=["read"])
    text = (await reader.open()).text
    assert "Open the run" in text
    assert "Retry" not in text
    await admin.open()
    assert "Retrying the run" in (await admin.press("Retry: backup")).text
    assert "Show what changed" not in (await admin.open(f"runs/{failed.id}")).links
    await world.local.patch("/jobs/1", {"timeout": 3600})
    failed = await ran(world, **FAILED)
    for path in ("jobs/1", f"runs/{failed.id}"):
        assert (await admin.open(path)).links["Show what changed"] == "/ui/jobs/1/history#v2"
    assert "+1h" in (await admin.click("Show what changed")).html.partition('id="v2"')[2]


CONDITION = "ConditionPathExists=/none"


@pytest.mark.parametrize("argv", [check_of([CONDITION], "")["argv"], [*ANALYZE, CONDITION]])
async def test_the_pages_name_the_conditions_of_a_timer(world, admin, argv):
    await world.job(check={"kind": "command", "argv": argv})
    run = await ran(world, errors=b"<A> not met\n", state="skipped", reason="nothing_to_do")
    for path in (f"runs/{run.id}", "jobs/1"):
        assert "nothing to do: <samp>&lt;A&gt; not met</samp>" in (await admin.open(path)).html
    assert f"Conditions {CONDITION}" in admin.page.text
    assert "systemd-analyze" not in admin.page.text


def has_planned(page, row):
    """Return whether a row of the timeline that stands for many jobs has planned runs."""
    return 'class="kp"' in page.html.partition(f'id="{row}"')[2].partition("</tr>")[0]


async def test_the_timeline_plans_no_run_of_a_held_job(world, admin, monkeypatch):
    monkeypatch.setattr("everbell.web.health.overview.NEXT", 2)
    for name in "zbc":
        await world.job(name=name, schedule="@hourly" if name == "z" else None)
    assert has_planned(await admin.open(), "all")
    await admin.open("holds/new?job=1")
    await admin.press("Hold", ends="until", until="in 2h", then="skip")
    page = await admin.open()
    assert "more job" not in page.text
    assert re.search(r" z [^.]*on hold[^.]*planned[^.]* On hold by local", page.text)
    await world.job(name="d", schedule=None)
    page = await admin.open()
    assert "2 more jobs" in page.text
    assert has_planned(page, "rest") is True
    await admin.open("holds/new")
    page = await admin.press("Hold", scope="all")
    assert not has_planned(page, "all")
    assert not has_planned(page, "rest")
    monkeypatch.setattr("everbell.web.health.overview.NEXT", 4)
    assert re.search(r" z \d+ on hold Mon", (await admin.open()).text)


async def test_the_overview_names_held_jobs_before_any_run_has_passed(world, admin, with_key):
    for name in ("backup", "report", "other"):
        await world.job(name=name)
    await world.job(name="fourth")
    assert "are fine" in (await admin.open()).text
    await world.local.post("/holds", {"scope": "job", "target": "backup"})
    text = (await admin.open()).text
    assert "1 job is on hold Failed work backup On hold by local" in text
    assert "Release…" not in (await (await with_key(scopes=["read"])).open()).text
    for name in ("report", "other", "fourth"):
        await world.local.post("/holds", {"scope": "job", "target": name})
    assert "4 jobs are on hold: backup, report" in (await admin.open()).text
    assert "Release…" not in (await (await with_key(scopes=["read"])).open()).links
    await admin.click("Release…")
    await admin.press("Release", missed="skip")
    assert "are fine" in (await admin.open()).text


async def test_a_jobs_page_begins_with_what_it_runs_and_its_last_output(world, admin):
    await world.job(action={"kind": "command", "argv": ["pg_dump", "shop"]})
    await ran(world, errors=b"early\n" + b"line\n" * 20 + b"9%\r\x1b[32mdone\n")
    text = (await admin.open("jobs/1")).text
    assert text.index("pg_dump shop") < text.index("done") < text.index("Past runs")
    assert "early" not in text


async def test_jobs_are_in_the_order_of_their_next_start(world, admin):
    await world.job(name="a-boot", schedule=None, tags=["@reboot"])
    await world.job(name="b-later", schedule="@every 3h")
    await world.job(name="c-sooner", schedule="@every 2h")
    text = (await admin.open()).text.partition("All 3 jobs are fine")[2]
    assert text.index("c-sooner") < text.index("b-later") < text.index("a-boot")
    assert "When its machine starts" in text
    page = await admin.press("Skip once: c-sooner")
    assert page.url.removesuffix("?") == "/ui/"  # newer Pythons keep an empty query
    assert "Skipped c-sooner at" in page.text
    assert page.text.index("b-later") < page.text.index("c-sooner")


async def test_a_waiting_run_has_all_times_in_the_readers_zone(world, admin):
    await world.job()
    await admin.open("jobs/1/skip")
    await admin.press("Skip the run", at="18:00")
    [run] = (await world.local.get("/runs?state=queued")).data
    assert "Starts at 18:00" in (await admin.open(f"runs/{run['id']}")).text


async def test_a_held_run_offers_the_release_to_those_who_may(world, admin, with_key):
    await world.job()
    path = "runs/" + (await world.local.post("/jobs/1/runs")).data["id"]
    await world.local.post("/holds", {"scope": "all", "reason": "upgrade"})
    operator = await with_key(scopes=["read", "run", "write"])
    for it in (path, "jobs/1", "jobs", ""):
        assert "holds/1/release" not in (await operator.open(it)).html
        assert operator.page.status == 200
    assert (await operator.open("holds/1/release")).status == 403
    await admin.open("holds/1/release")
    await admin.press("Release")
    await world.local.post("/jobs/1/hold")
    assert "Waiting until the hold by local is released" in (await operator.open(path)).text
    assert (await operator.click("Release…")).links["Keep the hold"] == f"/ui/{path}"
    page = await operator.press("Release")
    assert page.url == f"/ui/{path}"
    assert "Release…" not in page.links


async def test_the_messages_of_an_alert_name_their_jobs(world, admin):
    for name in ("backup", "invoices", "report"):
        await world.job(name=name)
    world.services.checks["notify"] = lambda _: None
    await world.job(name="ops", schedule=None, action={"kind": "notify", "to": ["a@example.com"]})
    alert, runs = await world.store.get_job(4), [await ran(world, it, **FAILED) for it in (1, 2, 3)]
    for run, name in zip(runs, ("backup", "invoices", "report"), strict=True):
        event = AlertEvent("failure", run.id, run.key.job_id, name, world.clock.us, 2)
        found = await messages(world.store, world.clock, alert, event, f"after {run.id}")
        await enqueue(world.store, world.clock, found)
    world.clock.us += 30 * MINUTE
    text = (await admin.open("alerts/4")).text
    assert "invoices, report" in text
    assert text.count("backup") == 1
    assert runs[0].id not in text


async def test_the_headline_counts_disabled_jobs(world, admin):
    for name in "abc":
        await world.job(name=name)
    for job_id, expected in enumerate(
        (
            "2 jobs are fine, 1 is disabled",
            "1 job is fine, 2 are disabled",
            "All jobs are disabled",
        ),
        1,
    ):
        await world.local.patch(f"/jobs/{job_id}", {"enabled": False})
        assert headline(await admin.open()) == expected


async def test_the_headline_names_an_offline_machine_while_jobs_need_it(world, admin, with_key):
    for name, minutes in (("main", 9), ("nas7", -9), ("spare", -9)):
        fields = {"labels": (f"host={name}", "os=any"), "roles": ("worker",)}
        await world.store.heartbeat(node(name, lease=world.clock.us + minutes * MINUTE, **fields))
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
    assert headline(await admin.open()) == "db1 can&#39;t write to the database"
    assert "/srv is full" in admin.page.text
    assert 'id="job-1"' in admin.page.html
    tenant = await with_key(scopes=["read"], project="default")
    assert not re.search("db1 |/srv", (await tenant.open()).text)


async def test_a_script_that_reports_with_echo_or_to_a_file(world, admin):
    await world.job(action={"kind": "command", "argv": ["sh", "-c", "backup >> /var/x.log 2>&1"]})
    await ran(world, errors=b"ERROR: no NAS\n", stream="out", **FAILED)
    assert "<samp>ERROR: no NAS</samp>" in (await admin.open()).html
    run = await ran(world, **FAILED)
    assert "redirects output to /var/x.log" in (await admin.open(f"runs/{run.id}")).text


async def test_the_page_of_a_hanging_job_opens(world, admin):
    await world.job()
    job = await world.store.get_job(1)
    at = job.next_slot_us
    [decided] = await world.store.decide("n", [decision(job, next_us=at + 5 * MINUTE)], at)
    hanging = Problem(
        job=job, code="hanging", since_us=at, cause="it hangs", hint="", blocker=decided.runs[0]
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
    await admin.open("holds/new?job=1")
    await admin.press("Hold", ends="until", until="in 2h", then="skip")
    assert "UTC. Disabled. " in (await admin.press("Disable")).text


async def test_a_run_names_the_day_of_a_later_end(world, admin):
    await world.job()
    job = await world.store.get_job(1)
    at = job.next_slot_us
    [decided] = await world.store.decide("n", [decision(job, next_us=at + 5 * MINUTE)], at)
    [run] = decided.runs
    await world.store.finish([end(run, started_us=at, finished_us=at + 1440 * MINUTE)], at)
    page = await admin.open(f"runs/{run.id}")
    assert "Started 02:45:00.000 Ended Tue 3 Feb 02:45:00.000" in page.text


async def test_links_work_on_a_page_that_was_opened_by_name(world, admin):
    await world.job(name="db_dump v1.2")
    await ran(world, cpu_ms=5)
    path = "jobs/db_dump%20v1.2"
    await admin.open(path)
    assert (await admin.click("CPU time")).status == 200
    assert (await admin.press("Disable")).url == "/ui/jobs/1"
