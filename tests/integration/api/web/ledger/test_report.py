"""The report compares each job's runs with the period before.

Jobs are created at 02:40. Their first run is at 02:45, and further runs follow each minute.
`REPORT` begins at 02:46, so a job's first run is in the period before. Without `from`, a report
covers the last week.
"""

import pytest

from everbell.domain.ledger.sums import ORDERS
from everbell.ports.store import Finish
from everbell.usecases.ledger import ledger, report
from support.contracts.making import SEC, claimed

DAY = 86_400 * SEC
REPORT = "report?from=2026-02-02T02:46:00Z"


async def run_once(world, job, seconds=2, state="succeeded", **used):
    """Store a run for the job's next slot, and move the clock past its start."""
    stored = await world.store.get_job(job["id"])
    at_us = stored.next_slot_us
    run = await claimed(world.store, stored, now_us=at_us)
    finish = Finish(
        run=run, state=state, started_us=at_us, finished_us=at_us + seconds * SEC, **used
    )
    await world.store.finish([finish], at_us)
    world.clock.us = max(world.clock.us, at_us + SEC)


@pytest.fixture
async def seven_jobs(world):
    """Each job is named after an order of the report, and has the highest figure in it."""
    jobs = {order: await world.job(name=order) for order in ORDERS}

    # The period before.
    for name, job in jobs.items():
        await run_once(world, job, seconds=40 if name == "duration" else 2)

    # The period of the report.
    await run_once(world, jobs["cpu"], cpu_ms=900)
    await run_once(world, jobs["memory"], cpu_ms=1, memory_bytes=10**9)
    await run_once(world, jobs["duration"], seconds=30)
    await run_once(world, jobs["slower"], seconds=5)
    await run_once(world, jobs["failures"], state="failed")
    await run_once(world, jobs["name"])
    await run_once(world, jobs["runs"])
    await run_once(world, jobs["runs"])


async def get_report(client, path):
    response = await client.get(f"/{path}")
    assert response.status == 200, response.text
    return response.data


def job_names(compared):
    return [job["name"] for job in compared["jobs"]]


async def test_each_order_puts_the_job_with_the_highest_figure_first(world, seven_jobs):
    for order in ORDERS.keys() - {"name"}:
        compared = await get_report(world.local, f"{REPORT}&order={order}&top=1")

        assert job_names(compared) == [order]
        assert compared["total"] == 7


async def test_the_order_by_name_is_alphabetical(world, seven_jobs):
    compared = await get_report(world.local, f"{REPORT}&order=name")

    assert job_names(compared) == sorted(ORDERS)


async def test_a_job_that_takes_5_s_instead_of_2_s_is_150_percent_slower(world, seven_jobs):
    compared = await get_report(world.local, f"{REPORT}&order=name")

    [slower] = [job for job in compared["jobs"] if job["name"] == "slower"]
    assert slower["slower_percent"] == 150
    assert slower["before"]["runs"] == 1
    assert slower["period"] == {
        "runs": 1,
        "failures": 0,
        "duration_ms": 5000,
        "cpu_ms": None,
        "memory_bytes": None,
        "is_partial": False,
    }


async def test_a_period_that_begins_before_the_job_existed_is_partial(world, seven_jobs):
    last_week = await get_report(world.local, "report")

    assert last_week["jobs"][0]["period"]["is_partial"]


async def test_a_period_that_begins_before_the_kept_history_is_partial(world, seven_jobs):
    world.clock.us += 400 * DAY

    compared = await get_report(world.local, REPORT)

    assert compared["jobs"][0]["period"]["is_partial"]


async def test_a_key_of_another_project_sees_no_job(world, seven_jobs):
    await world.local.post("/projects", {"name": "other"})
    tenant = await world.client(project="other", scopes=["read"])

    compared = await get_report(tenant, REPORT)

    assert compared["total"] == 0


async def test_a_period_must_begin_before_it_ends(world, seven_jobs):
    response = await world.local.get(f"/{REPORT}&to=2001-01-01T00:00:00Z")

    assert "before it ends" in response.text


async def test_a_report_on_too_many_jobs_is_refused(world, seven_jobs, monkeypatch):
    monkeypatch.setattr(report, "MAX_JOBS", 6)

    response = await world.local.get(f"/{REPORT}")

    assert response.status == 413


# --- the pages ------------------------------------------------------------------------------------


async def test_the_page_sorts_by_memory_and_leads_to_the_jobs_chart(seven_jobs, admin):
    await admin.open(REPORT)

    by_memory = await admin.click("Peak memory")
    await admin.click("memory")  # the name of the job
    chart = await admin.click("peak memory")

    row_of_memory_job = by_memory.text.index("1.0 GB")
    row_of_cpu_job = by_memory.text.index("900 ms")
    assert row_of_memory_job < row_of_cpu_job
    assert "tallest: 1.0 GB" in chart.text


async def test_the_page_shows_the_earlier_figure_and_no_column_for_one_project(seven_jobs, admin):
    page = await admin.open(REPORT)

    assert "was 2 s" in page.text
    first_headings = page.text.partition("Mean duration")[0].rpartition("Job")[2]
    assert "Project" not in first_headings


async def test_the_page_names_several_projects_and_explains_partial_periods_in_words(
    world, seven_jobs, admin
):
    await world.local.post("/projects", {"name": "shop"})
    await run_once(world, await world.job(name="cpu", project="shop"))

    last_week = await admin.open("report")

    row = {"job": "cpu", "project": "shop", "runs": "1", "failures": "0", "duration": "2 s"}
    assert " ".join(row.values()) in last_week.text
    assert "only a part of these periods for all of these jobs" in last_week.text
    # The week before has no runs. It gets neither a footnote mark nor an empty comparison.
    for mark in ("*", "(-)", "(0)", "was "):
        assert mark not in last_week.text


async def test_the_page_of_a_run_lists_its_parameters_as_text(world, admin):
    job = await world.job(name="mail")
    body = {"data": {"to": "<b>Ann</b>"}}
    run = (await world.local.post(f"/jobs/{job['id']}/runs", body)).data

    page = await admin.open(f"runs/{run['id']}")

    assert 'data.to: "<b>Ann</b>"' in page.text


# --- a report reads the history in parts, and aims at `QUERY_S` for each query --------------------


async def query_durations(world, monkeypatch, cost_s):
    """Request a report, and return the virtual seconds that each of its queries has taken.

    `cost_s(number, hours)` gives the duration of a query from its number and the hours it covers.
    """
    durations_s = []

    async def sum_runs(where):
        hours = (where.to_us - where.from_us) / (3600 * SEC)
        durations_s.append(cost_s(len(durations_s), hours))
        return {}

    monkeypatch.setattr(world.store, "sum_runs", sum_runs)
    monkeypatch.setattr(world.clock, "monotonic", lambda: sum(durations_s))
    await get_report(world.local, "report")
    return durations_s


@pytest.mark.parametrize(
    "cost_s",
    [
        pytest.param(lambda *_: 0.03, id="30 ms"),
        pytest.param(lambda *_: 0.05, id="50 ms"),
        pytest.param(lambda *_: 0.5, id="500 ms"),
        pytest.param(lambda number, _: 0.05 if number else 0.001, id="only the first is fast"),
        pytest.param(lambda number, _: (0.05, 0.15, 0.08)[number % 3], id="uneven"),
        pytest.param(lambda number, _: 0.05 if number % 5 == 4 else 0.12, id="rarely fast"),
    ],
)
async def test_a_distant_database_gets_few_queries(memory_world, monkeypatch, cost_s):
    durations_s = await query_durations(memory_world, monkeypatch, cost_s)

    assert len(durations_s) <= 80


@pytest.mark.parametrize("latency_s", [0.001, 0.05])
async def test_many_runs_are_still_read_in_short_queries(memory_world, monkeypatch, latency_s):
    def cost_s(_, hours):
        return latency_s + hours * 0.01

    durations_s = await query_durations(memory_world, monkeypatch, cost_s)

    aim_s = max(ledger.QUERY_S, 2 * latency_s)
    assert max(durations_s) <= 1.1 * aim_s


async def test_one_slow_query_does_not_make_the_others_long(memory_world, monkeypatch):
    def cost_s(number, hours):
        return 2 if number == 0 else 0.001 + hours * 0.01

    _slow_s, *others_s = await query_durations(memory_world, monkeypatch, cost_s)

    assert max(others_s) <= 2 * ledger.QUERY_S
