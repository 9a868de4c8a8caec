"""The report compares each job's runs with the period before."""

import pytest

from everbell.domain.ledger.sums import ORDERS
from everbell.ports.store import Finish
from everbell.shapes.times import iso
from everbell.usecases.ledger import ledger, report
from support.contracts.making import SEC, claimed


async def run_once(world, job, seconds=2, state="succeeded", **used):
    stored = await world.store.get_job(job["id"])
    at_us = stored.next_slot_us
    run = await claimed(world.store, stored, now_us=at_us)
    finish = Finish(
        run=run, state=state, started_us=at_us, finished_us=at_us + seconds * SEC, **used
    )
    await world.store.finish([finish], at_us)
    world.clock.us = max(world.clock.us, at_us + SEC)
    return at_us


@pytest.fixture
async def target(world):
    """Each job is the first in the order that it is named after."""
    changes = {
        "cpu": {"cpu_ms": 900},
        "memory": {"cpu_ms": 1, "memory_bytes": 10**9},
        "duration": {"seconds": 30},
        "slower": {"seconds": 5},
        "failures": {"state": "failed"},
    }
    jobs = {order: await world.job(name=order) for order in ORDERS}
    for order, job in jobs.items():
        await run_once(world, job, 40 if order == "duration" else 2)
        start_us = await run_once(world, job, **changes.get(order, {}))
    await run_once(world, jobs["runs"])
    return f"/report?from={iso(start_us)}"


async def test_each_order_finds_its_job(world, target):
    for order in ORDERS.keys() - {"name"}:
        response = await world.local.get(f"{target}&order={order}&top=1")
        assert response.status == 200, response.text
        compared = response.data
        assert [job["name"] for job in compared["jobs"]] == [order]
        assert compared["total"] == 7
    jobs = (await world.local.get(f"{target}&order=name")).data["jobs"]
    assert [job["name"] for job in jobs] == sorted(ORDERS)
    assert jobs[-1]["slower_percent"] == 150
    assert jobs[-1]["before"]["runs"] == 1
    figures = {"runs": 1, "failures": 0, "duration_ms": 5000, "cpu_ms": None, "memory_bytes": None}
    assert jobs[-1]["period"] == figures | {"is_partial": False}


async def test_a_period_before_the_job_or_the_history_is_marked(world, target):
    assert (await world.local.get("/report")).data["jobs"][0]["period"]["is_partial"]
    world.clock.us += 400 * 86_400 * SEC
    assert (await world.local.get(target)).data["jobs"][0]["period"]["is_partial"]


async def test_other_projects_bad_periods_and_too_many_jobs(world, target, monkeypatch):
    await world.local.post("/projects", {"name": "other"})
    tenant = await world.client(project="other", scopes=["read"])
    assert (await tenant.get(target)).data["total"] == 0
    assert "before it ends" in (await world.local.get(f"{target}&to=2001-01-01T00:00:00Z")).text
    monkeypatch.setattr(report, "MAX_JOBS", 6)
    assert (await world.local.get(target)).status == 413


async def test_the_pages_show_what_runs_used(target, admin):
    await admin.open(target[1:])
    text = (await admin.click("Peak memory")).text
    assert text.index("1.0 GB") < text.index("900 ms")
    await admin.click("memory")
    assert "tallest: 1.0 GB" in (await admin.click("peak memory")).text


async def queries_of_report(world, monkeypatch, cost_s):
    """Return the virtual seconds of each query; ``cost_s`` gets its number and its hours."""
    costs_s = []

    async def sum_runs(where):
        hours = (where.to_us - where.from_us) / (3600 * SEC)
        costs_s.append(cost_s(len(costs_s), hours))
        return {}

    monkeypatch.setattr(world.store, "sum_runs", sum_runs)
    monkeypatch.setattr(world.clock, "monotonic", lambda: sum(costs_s))
    response = await world.local.get("/report")
    assert response.status == 200, response.text
    return costs_s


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
    assert len(await queries_of_report(memory_world, monkeypatch, cost_s)) <= 80


@pytest.mark.parametrize("latency_s", [0.001, 0.05])
async def test_many_runs_are_still_read_in_short_queries(memory_world, monkeypatch, latency_s):
    def cost_s(_, hours):
        return latency_s + hours * 0.01

    costs_s = await queries_of_report(memory_world, monkeypatch, cost_s)
    assert max(costs_s) <= 1.1 * max(ledger.QUERY_S, 2 * latency_s)


async def test_one_slow_query_does_not_make_the_others_long(memory_world, monkeypatch):
    def cost_s(number, hours):
        return 2 if number == 0 else 0.001 + hours * 0.01

    costs_s = await queries_of_report(memory_world, monkeypatch, cost_s)
    assert max(costs_s[1:]) <= 2 * ledger.QUERY_S


async def test_the_page_has_no_riddles_and_names_several_projects(world, target, admin):
    text = (await admin.open(target[1:])).text
    assert "was 2 s" in text
    assert "Project" not in text.partition("Mean duration")[0].rpartition("Job")[2]
    await world.local.post("/projects", {"name": "shop"})
    await run_once(world, await world.job(name="cpu", project="shop"))
    text = " ".join((await admin.open("report")).text.split())
    assert "cpu shop 1 0 2 s" in text
    assert "only a part of these periods for all of these jobs" in text
    assert not any(riddle in text for riddle in ("*", "(-)", "(0)", "was "))


async def test_the_page_of_a_run_lists_its_parameters_as_text(world, admin):
    job = await world.job(name="mail")
    body = {"data": {"to": "<b>Ann</b>"}}
    run = (await world.local.post(f"/jobs/{job['id']}/runs", body)).data
    assert 'data.to: "<b>Ann</b>"' in (await admin.open(f"runs/{run['id']}")).text
