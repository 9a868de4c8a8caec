"""Failed work through the API and the dashboard.

A run with its own input that fails is *failed work*. It stays on a list until a retry succeeds, or
until it is dismissed. Work has *expired* if its runs were deleted with the old history.
"""

import pytest

from everbell.domain.run import NewRun
from everbell.domain.runs.keys import retry_key
from everbell.usecases.database.earlier_rows import upgrade_earlier_rows
from everbell.usecases.work import undone_work
from everbell.web.work import undone_work as pages
from support.contracts.open_work import keep_failed_work
from support.databases.failing import end_queued

RETRY = "/failed-work/retry"
DISMISS = "/failed-work/dismiss"
SCAN = "/failed-work/scan"


async def fail_runs(world, name, *, count, by=None, is_listed=True, at=None, **fields):
    """Create a job, request runs with input, and let them fail a minute later. Return the runs."""
    job = await world.job(name=name, schedule=None, **fields)
    for data in range(count):
        made = await (by or world.local).post(f"/jobs/{job['id']}/runs", {"data": data, "at": at})
        assert made.status == 201, made.text
    world.clock.us += 60_000_000
    return await end_queued(world.store, world.clock.us, lists=is_listed)


async def finish_retries(world):
    return await end_queued(world.store, world.clock.us, "succeeded")


async def counts(world, query=""):
    data = (await world.local.get(f"/failed-work/count{query}")).data
    return {name: data[name] for name in ("failed", "retrying", "expired")}


async def handled(client, route, **body):
    """Send a request, and return how much work it has handled."""
    return (await client.post(route, body)).data["count"]


async def test_paging_skips_no_work_while_work_is_dismissed(world):
    runs = await fail_runs(world, "remind", count=5)

    seen = []
    query = ""
    while query is not None:
        page = (await world.local.get(f"/failed-work?limit=2{query}")).json()
        seen += [work["id"] for work in page["data"]]
        assert await handled(world.local, DISMISS, ids=[seen[-1]]) == 1
        cursor = page["page"]["next"]
        query = f"&cursor={cursor}" if cursor else None

    all_ids = sorted(run.id for run in runs)
    assert seen == all_ids


async def test_an_empty_list_of_ids_dismisses_nothing(world):
    await fail_runs(world, "remind", count=2)

    assert await handled(world.local, DISMISS, ids=[]) == 0


async def test_a_dismissal_spares_work_that_failed_after_its_preview(world):
    dismissed, *_ = await fail_runs(world, "remind", count=3)
    await handled(world.local, DISMISS, ids=[dismissed.id])
    preview = (await world.local.post(DISMISS, {"dry_run": True})).data
    await fail_runs(world, "later", count=1)

    count = await handled(world.local, DISMISS, cursor=preview["first_cursor"])

    assert preview["count"] == 2
    assert count == 2
    assert await counts(world) == {"failed": 1, "retrying": 0, "expired": 0}
    newest_entry, *_ = (await world.local.get("/audit")).data
    assert newest_entry["what"] == "run.dismiss_failed"


async def test_a_count_can_leave_out_older_failures(world):
    await fail_runs(world, "a minute ago", count=2)
    await fail_runs(world, "just now", count=1)

    assert await counts(world, "?from=30s%20ago") == {"failed": 1, "retrying": 0, "expired": 0}


async def test_a_count_can_leave_out_later_failures(world):
    await fail_runs(world, "a minute ago", count=2)
    await fail_runs(world, "just now", count=1)

    assert await counts(world, "?to=30s%20ago") == {"failed": 2, "retrying": 0, "expired": 0}


@pytest.mark.parametrize(
    ("query", "selected"),
    [
        ("to=30s%20ago", "older"),
        ("from=30s%20ago", "newer"),
        ("project=shop", "older"),
        ("job=1", "older"),
        ("name=newer", "newer"),
    ],
)
async def test_the_dashboard_lists_and_retries_only_what_its_filter_selects(
    world, admin, query, selected
):
    await world.local.post("/projects", {"name": "shop"})
    [older] = await fail_runs(world, "older", count=1, project="shop")
    [newer] = await fail_runs(world, "newer", count=1)
    runs = {"older": older, "newer": newer}

    page = await admin.open(f"failed?{query}")
    await admin.click("Retry all…")
    await admin.press("Retry")

    listed = [name for name, run in runs.items() if f"runs/{run.id}" in page.html]
    assert listed == [selected]
    [retry] = await finish_retries(world)
    assert retry.key.job_id == runs[selected].key.job_id


async def test_a_dismissal_with_an_invalid_selection_is_refused(world):
    await fail_runs(world, "remind", count=1)

    for body in ({"cursor": "x"}, {"job": ""}, {"job": "no"}, {"from": "?"}, {"ids": ["x"]}):
        assert (await world.local.post(DISMISS, body)).status in {404, 422}, body


async def test_a_key_only_reaches_the_work_of_its_project(world):
    await world.local.post("/projects", {"name": "mine"})
    [foreign] = await fail_runs(world, "foreign", count=1)
    await fail_runs(world, "own", count=2, project="mine")
    client = await world.client(project="mine", scopes=["read", "run", "write"])

    assert (await client.get("/status")).data["failed_work"]["failed"] == 2
    for route in (RETRY, DISMISS):
        assert await handled(client, route, ids=[foreign.id]) == 0
        assert await handled(client, route) == 2
    assert await counts(world) == {"failed": 1, "retrying": 0, "expired": 0}


@pytest.mark.parametrize("at", [None, "10s"], ids=["manual runs", "deferred runs"])
async def test_risky_work_is_only_retried_on_request_and_with_the_rights(world, at):
    # Each job has one risk. `raised` becomes a command, which the author of its input may not run.
    operator = await world.client(scopes=["read", "run", "write"])
    await fail_runs(world, "once", count=1, at=at, delivery="at_most_once")
    await fail_runs(world, "off", count=2, at=at)
    await fail_runs(world, "raised", count=3, at=at, by=operator)
    await world.local.post("/jobs/off/disable")
    await world.local.patch("/jobs/raised", {"action": {"kind": "command", "argv": ["true"]}})
    runs_by_risk = {"at_most_once": 1, "stopped": 2, "old_input": 3}

    # A plain retry leaves everything out.
    plain = (await world.local.post(RETRY, {})).data
    assert plain["count"] == 0
    assert plain["left_out"] == runs_by_risk

    # The operator can't accept the risk of the command.
    assert (await operator.post(RETRY, {"include": ["old_input"]})).status == 403

    # An administrator who accepts a risk retries only the runs with that risk.
    for risk, count in runs_by_risk.items():
        await world.local.post(RETRY, {"include": [risk]})
        assert len(await finish_retries(world)) == count, risk


async def test_a_job_that_is_edited_during_a_request_is_judged_again(world, monkeypatch):
    await fail_runs(world, "remind", count=1)
    new_retry = undone_work.new_retry

    async def disable_the_job_first(*arguments):
        await world.local.post("/jobs/remind/disable")
        return await new_retry(*arguments)

    monkeypatch.setattr(undone_work, "new_retry", disable_the_job_first)

    first = (await world.local.post(RETRY, {})).data
    second = (await world.local.post(RETRY, {"cursor": first["next"]})).data

    assert first["count"] == 0
    assert first["next"] == first["first_cursor"]
    assert second["left_out"] == {"stopped": 1}


# --- release 1.2 doesn't list failed work, and doesn't link a retry to its work -------------------


async def repair_as_release_1_2(world, run):
    """Store a failed retry of a run, and then a successful retry of that. Return the last."""
    now_us = world.clock.us
    for unique, state in (("0000", "failed"), ("0001", "succeeded")):
        retry = NewRun(
            key=retry_key(run.key, now_us, unique),
            project_id=run.project_id,
            version=1,
            trigger="retry",
            due_us=now_us,
            reason=f"retry of {run.id}",
            input="{}",
        )
        await world.store.enqueue(retry, now_us)
        [run] = await end_queued(world.store, now_us, state, lists=False)
    return run


async def queued_work(world):
    queued = (await world.local.get("/runs?state=queued&include=work")).data
    return [run["work"]["id"] for run in queued]


async def status_of_manual_retry(world, run):
    return (await world.local.post(f"/runs/{run.id}/retry")).status


@pytest.mark.parametrize("is_listed", [True, False], ids=["listed", "not listed"])
async def test_work_that_an_earlier_release_has_repaired_is_shown_as_done(world, is_listed):
    repaired, _ = await fail_runs(world, "remind", count=2, at="10s", is_listed=is_listed)
    last_retry = await repair_as_release_1_2(world, repaired)

    shown = (await world.local.get(f"/runs/{repaired.id}")).data

    assert shown["work"] == {"id": repaired.id, "run": last_retry.id, "state": "succeeded"}


async def test_listed_work_that_an_earlier_release_has_repaired_is_not_sent_again(world):
    repaired, undone = await fail_runs(world, "remind", count=2, at="10s")
    await repair_as_release_1_2(world, repaired)
    await upgrade_earlier_rows(world.store, world.clock, [b"k" * 32], world.services.entropy)

    retried = await handled(world.local, RETRY)

    assert retried == 1
    assert await queued_work(world) == [undone.id]
    assert await status_of_manual_retry(world, repaired) == 409


async def test_a_scan_lists_only_the_work_that_an_earlier_release_left_undone(world):
    repaired, undone = await fail_runs(world, "remind", count=2, at="10s", is_listed=False)
    await repair_as_release_1_2(world, repaired)

    found = await handled(world.local, SCAN)
    found_again = await handled(world.local, SCAN)
    retried = await handled(world.local, RETRY)

    assert found == 1
    assert found_again == 0
    assert retried == 1
    assert await queued_work(world) == [undone.id]
    assert await status_of_manual_retry(world, repaired) == 409


# --- the dashboard --------------------------------------------------------------------------------


async def add_expired_work(world):
    """Let one run fail, and then delete it as retention does beyond a project's limit."""
    await fail_runs(world, "old", count=1)
    with pytest.MonkeyPatch.context() as monkeypatch:
        keep_failed_work(monkeypatch, 0)
        await world.store.purge(world.clock.us, 10)
    await world.store.forget_work(await world.store.settled_work(10))


async def test_the_overview_counts_failed_work_and_leads_to_its_errors(world, admin):
    await add_expired_work(world)
    await fail_runs(world, "remind", count=3, delivery="at_most_once")

    overview = await admin.open()
    listing = await admin.click("Show the failed work")

    assert "4 failed runs are still not done (1 expired)" in overview.text
    assert "are fine" not in overview.text
    assert "HTTP 503 <b>down</b>" in listing.text


async def test_the_dashboard_retries_in_steps_and_dismisses_what_expired(world, admin, monkeypatch):
    monkeypatch.setattr(undone_work, "PAGE", 2)  # runs per page
    monkeypatch.setattr(pages, "PAGES", 1)  # pages per request
    await add_expired_work(world)
    first_run, *_ = await fail_runs(world, "remind", count=3, delivery="at_most_once")
    await admin.open("failed")

    # Retrying three runs takes two requests.
    assert "Retry up to 3 failed runs?" in (await admin.click("Retry all…")).text
    progress = await admin.press("Retry", include="at_most_once")
    assert "2 failed runs queued again so far" in progress.text
    assert "3 being retried" in (await admin.press("Continue")).text

    # The retries succeed.
    assert len(await finish_retries(world)) == 3

    # Only the expired work is left to dismiss.
    assert "Dismiss 1 failed run?" in (await admin.click("Dismiss all…")).text
    await admin.press("Dismiss")
    assert await counts(world) == {"failed": 0, "retrying": 0, "expired": 0}

    # The page of a failed run reports the success of its retry.
    assert "The work is done" in (await admin.open(f"runs/{first_run.id}")).text
