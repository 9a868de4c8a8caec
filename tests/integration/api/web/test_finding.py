"""Finding jobs by what they run, and runs by what they printed.

One request searches only a limited number of jobs or runs, and returns a cursor. So a page of
results can be short or empty although more follow. The clock starts at 2026-02-02 02:40:00 UTC.
"""

from functools import partial
from urllib.parse import quote

import pytest

from everbell.domain.run import RunKey
from everbell.ports.output import OutputChunk
from everbell.usecases.jobs import text_search
from everbell.usecases.ledger import ledger

SEC = 1_000_000


async def run_printing(world, job, *chunks):
    """Start a run one second from now, store these chunks as its output, and return its id."""
    world.clock.us += SEC
    made = (await world.local.post(f"/jobs/{job['id']}/runs")).data
    [run] = await world.store.take_queued("node-1", world.clock.us, 10)
    await world.store.mark_running([(run, world.clock.us)])
    offset = 0
    for data in chunks:
        chunk = OutputChunk(RunKey.parse(made["id"]), 1, offset, "stderr", world.clock.us, data)
        await world.store.append_output([chunk])
        offset += len(data)
    return made["id"]


async def all_pages(client, url, field):
    """Follow the cursors, and return a list for each page, with one field of each result."""
    pages = []
    cursor = ""
    while cursor is not None:
        response = (await client.get(url + (f"&cursor={cursor}" if cursor else ""))).json()
        pages.append([result[field] for result in response["data"]])
        cursor = response["page"]["next"]
    return pages


@pytest.mark.parametrize("runs_per_request", [1, 2, 100])
@pytest.mark.parametrize("bytes_per_read", [8, 50, 1000])
async def test_a_search_in_parts_finds_each_run_once(
    world, monkeypatch, runs_per_request, bytes_per_read
):
    monkeypatch.setattr(text_search, "MOST_RUNS", runs_per_request)
    monkeypatch.setattr(text_search, "_PIECE_BYTES", bytes_per_read)
    job = await world.job(name="backup", overlap="allow", max_running=20)
    wanted = "disk füll (99.*%)"
    outputs = {
        "upper case, with Ü split in two": [b"tar: DISK F\xc3", b"\x9cLL (99.*%)\n"],
        "matches only as a pattern": ["disk füll (99 %)\n".encode()],
        "color codes inside": ["disk \x1b[31mfüll\x1b[0m (99.*%)".encode()],
        "empty": [],
        "after binary data": [b"\xff\x00\n" * 5, f"{wanted}\n".encode(), b"more\n"],
        "on two lines": [b"disk\n", "füll (99.*%)\n".encode()],
    }
    names_by_id = {}
    for name, chunks in outputs.items():
        run_id = await run_printing(world, job, *chunks)
        names_by_id[run_id] = name

    pages = await all_pages(world.local, f"/runs?limit=2&grep={quote(wanted)}", "id")

    found = [names_by_id[run_id] for page in pages for run_id in page]
    assert found == ["after binary data", "color codes inside", "upper case, with Ü split in two"]
    assert len(pages) >= len(list(filter(None, outputs.values()))) / runs_per_request


async def test_a_search_in_the_output_of_one_job_stops_when_its_time_is_up(world, monkeypatch):
    job = await world.job(name="report")
    await run_printing(world, job, b"fine\n")
    monkeypatch.setattr(ledger, "search", partial(ledger.search, within_s=-1))
    monkeypatch.setattr(text_search, "MOST_S", -1)

    answer = await world.local.get(f"/runs?job={job['id']}&grep=absent")

    assert answer.json()["page"]["next"]


@pytest.fixture
async def five_jobs(world, monkeypatch):
    """Each job has "shop" in another place. Three requests search a and b, c and d, and e."""
    monkeypatch.setattr(text_search, "JOBS_PER_PAGE", 1)
    monkeypatch.setattr(text_search, "JOB_PAGES", 2)
    await world.job(name="a", action={"kind": "command", "argv": ["pg_dump", "Shop"]})
    await world.job(name="b", action={"kind": "command", "argv": ["x"], "env": {"K": "shop"}})
    await world.job(name="c", action={"kind": "script", "text": "set -e\ncd /srv/shop\n"})
    await world.job(name="d", action={"kind": "http", "url": "https://shop.test/"})
    await world.job(name="e", description="For the SHOP")


async def test_jobs_are_found_by_action_and_description_but_not_by_variables(world, five_jobs):
    pages = await all_pages(world.local, "/jobs?text=shop", "name")

    assert pages == [["a"], ["c", "d"], ["e"]]


async def test_a_match_may_span_two_arguments_of_a_command(world, five_jobs):
    pages = await all_pages(world.local, f"/jobs?limit=1&text={quote('dump s')}", "name")

    assert pages == [["a"], [], []]


async def test_a_search_for_more_than_200_characters_is_refused(world):
    response = await world.local.get("/jobs?text=" + "x" * 201)

    assert response.status in {400, 422}


async def test_a_key_of_one_project_finds_nothing_of_another(world):
    await world.local.post("/projects", {"name": "mine"})
    foreign_job = await world.job(name="disk full")
    await run_printing(world, foreign_job, b"disk full\n")
    client = await world.client(project="mine")

    for url in ("/runs?grep=disk", "/jobs?text=disk"):
        assert len((await world.local.get(url)).data) == 1
        assert (await client.get(url)).data == []


async def add_job_with_markup(world):
    """Add a job with HTML in its command, and at the end of a long line of its output."""
    job = await world.job(name="backup", action={"kind": "command", "argv": ["df", "<b>disk</b>"]})
    await run_printing(world, job, b"fine\n", b"x" * 500 + b" <b>disk</b> full\n")
    return job


async def test_the_dashboard_shows_the_matching_command_as_text(world, admin):
    await add_job_with_markup(world)

    page = await admin.open("jobs?search=disk")

    assert "backup df <b>disk</b>" in page.text


async def test_the_dashboard_shows_the_matching_output_shortened_and_as_text(world, admin):
    await add_job_with_markup(world)
    await admin.open("jobs?search=disk")

    page = await admin.click("Search the output of runs")

    assert "xx <b>disk</b> full" in page.text
    assert "x" * 200 not in page.text
    assert "Searched back" not in page.text


async def test_an_incomplete_search_says_how_far_it_got_and_can_continue(world, admin, monkeypatch):
    monkeypatch.setattr(text_search, "MOST_RUNS", 1)
    job = await add_job_with_markup(world)  # its run starts at 02:40:01
    world.clock.us += 3600 * SEC
    await world.local.patch("/jobs/backup", {"overlap": "allow", "max_running": 2})
    await run_printing(world, job, b"disk again\n")  # at 03:40:02

    newer = await admin.open("runs?grep=disk")
    older = await admin.click("Search older runs")

    assert "disk again Search older runs Searched back to Mon 2 Feb 03:40:02." in newer.text
    assert "full" in older.text
    assert "Searched back" not in older.text
