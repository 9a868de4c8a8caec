"""The graph of a slot, and ``needs`` in the form of a job."""

import pytest

from everbell.domain.pipelines.needs import Need
from everbell.usecases.pipelines.slot_graph import Graph, Step
from everbell.web.shared.graph import draw
from support.callers.diamond import failed_diamond, job_body


def graph(**needs):
    steps = {
        (name, 0): Step(Need(job=name, state="undecided"), tuple((it, 0) for it in of))
        for name, of in needs.items()
    }
    return draw(Graph(steps, is_complete=True))


def names(drawing):
    return [[cell.need.job if cell.need else "|" for cell in row.cells] for row in drawing.rows]


def test_a_need_that_skips_a_row_gets_a_line_through_it():
    drawing = graph(a="", b="a", c="ab")
    assert names(drawing) == [["a"], ["|", "b"], ["c"]]
    assert [(it.from_x, it.to_x) for it in drawing.rows[2].lines] == [(8.33, 50), (58.33, 50)]


def test_a_cycle_from_simultaneous_edits_is_drawn_without_one_of_its_lines():
    assert names(graph(a="b", b="a")) == [["b"], ["a"]]


@pytest.mark.parametrize("opened", ["extract", "orders", "report"])
async def test_each_run_of_a_diamond_shows_all_steps_and_retries_the_failed_one(
    world, admin, opened
):
    ids = await failed_diamond(world)
    page = await admin.open(f"runs/{ids[opened]}")
    for step in (
        "extract Succeeded",
        "orders Succeeded. Needs extract",
        "stock Failed: exit code 1",
    ):
        assert step in page.text
    assert "report Waiting. Needs orders, stock" in page.text
    page = await admin.press("Retry stock")
    assert page.url.endswith(ids[opened])
    assert "stock Waiting" in page.text
    assert page.links["stock"].rpartition("/")[2].startswith(f"{ids['stock']}-r")


async def test_runs_that_gave_up_are_listed_and_retried_with_the_failed_step(world, admin):
    ids = await failed_diamond(world, gives_up=True)
    assert "report Gave up waiting" in (await admin.open(f"runs/{ids['report']}")).text
    assert "retries 1 run that gave up waiting: report." in (await admin.click("Retry stock")).text
    page = await admin.press("Retry")
    assert "Retrying stock, and 1 run after it" in page.text
    assert "report Waiting" in page.text


async def test_a_reader_sees_the_graph_without_buttons(world, with_key):
    ids = await failed_diamond(world, gives_up=True)
    reader = await with_key(scopes=["read"])
    page = await reader.open(f"runs/{ids['report']}")
    assert "Steps of this run" in page.text
    assert "Retry" not in page.text


async def test_the_form_sets_refuses_and_removes_needs(world, admin):
    await world.local.post("/jobs", [job_body("a", "b"), job_body("b")])

    async def save(**typed):
        await admin.open("jobs/2/edit")
        return await admin.press("Save", **typed), (await world.local.get("/jobs/2")).data["needs"]

    page, stored = await save(needs="a")
    assert page.invalid == ["needs"]
    assert stored is None
    assert "forms a cycle: b needs a needs b" in page.text.lower()
    page, stored = await save(needs="<x>\r\n\r\ny", needs_wait="2h")
    assert stored == {"jobs": ["<x>", "y"], "wait": 7200}
    assert "Job <x>, which b needs, doesn't exist yet" in page.text
    assert (await save(description="new"))[1] == stored
    assert (await save(needs=""))[1] is None


async def test_a_jobs_page_has_the_graph_before_its_first_run(world, admin):
    await world.local.post("/jobs", [job_body("a"), job_body("b", "a"), job_body("alone")])
    for name in "ab":
        assert "b Not started yet. Needs a" in (await admin.open(f"jobs/{name}")).text
    assert "Steps of" not in (await admin.open("jobs/alone")).text


async def test_a_jobs_page_has_the_graph_of_its_latest_run(world, admin):
    await failed_diamond(world)
    assert "stock Failed: exit code 1" in (await admin.open("jobs/extract")).text
