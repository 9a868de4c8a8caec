"""Finding jobs by what they run, and runs by what they printed."""

from urllib.parse import quote

import pytest

from everbell.domain.run import RunKey
from everbell.ports.output import OutputChunk
from everbell.usecases.jobs import text_search


async def printed(world, job, *pieces):
    """Return the id of a running run with this output."""
    world.clock.us += 1_000_000
    made = (await world.local.post(f"/jobs/{job['id']}/runs")).data
    [run] = await world.store.take_queued("node-1", world.clock.us, 10)
    await world.store.mark_running([(run, world.clock.us)], world.clock.us)
    offset = 0
    for data in pieces:
        chunk = OutputChunk(RunKey.parse(made["id"]), 1, offset, "stderr", world.clock.us, data)
        await world.store.append_output([chunk])
        offset += len(data)
    return made["id"]


async def pages(client, url, field):
    found, cursor = [], ""
    while cursor is not None:
        answer = (await client.get(url + (f"&cursor={cursor}" if cursor else ""))).json()
        found.append([it[field] for it in answer["data"]])
        cursor = answer["page"]["next"]
    return found


@pytest.mark.parametrize("most_runs", [1, 2, 100])
@pytest.mark.parametrize("piece_bytes", [8, 50, 1000])
async def test_a_search_in_parts_finds_each_run_once(world, monkeypatch, most_runs, piece_bytes):
    monkeypatch.setattr(text_search, "MOST_RUNS", most_runs)
    monkeypatch.setattr(text_search, "_PIECE_BYTES", piece_bytes)
    job = await world.job(name="backup", overlap="allow", max_running=20)
    outputs = {
        (b"tar: DISK F\xc3", b"\x9cLL (99.*%)\n"): True,
        (b"disk f\xc3\xbcll (99 %)\n",): False,
        (b"disk \x1b[31mf\xc3\xbcll\x1b[0m (99.*%)",): True,
        (): False,
        (b"\xff\x00\n" * 5, b"disk f\xc3\xbcll (99.*%)\n", b"more\n"): True,
        (b"disk\n", b"f\xc3\xbcll (99.*%)\n"): False,
    }
    wanted = [it for out, has in outputs.items() if (it := await printed(world, job, *out)) and has]
    found = await pages(world.local, "/runs?limit=2&grep=" + quote("disk füll (99.*%)"), "id")
    assert [it for page in found for it in page] == wanted[::-1]
    assert len(found) >= len(outputs) / most_runs


async def test_jobs_are_found_by_what_every_reader_sees(world, monkeypatch):
    monkeypatch.setattr(text_search, "JOBS_PER_PAGE", 1)
    monkeypatch.setattr(text_search, "JOB_PAGES", 2)
    await world.job(name="a", action={"kind": "command", "argv": ["pg_dump", "Shop"]})
    await world.job(name="b", action={"kind": "command", "argv": ["x"], "env": {"K": "shop"}})
    await world.job(name="c", action={"kind": "script", "text": "set -e\ncd /srv/shop\n"})
    await world.job(name="d", action={"kind": "http", "url": "https://shop.test/"})
    await world.job(name="e", description="For the SHOP")
    assert await pages(world.local, "/jobs?text=shop", "name") == [["a"], ["c", "d"], ["e"]]
    assert await pages(world.local, "/jobs?limit=1&text=dump%20s", "name") == [["a"], [], []]
    assert (await world.local.get("/jobs?text=" + "x" * 201)).status in {400, 422}


async def test_a_key_of_one_project_finds_nothing_of_another(world):
    await world.local.post("/projects", {"name": "mine"})
    await printed(world, await world.job(name="disk full"), b"disk full\n")
    client = await world.client(project="mine")
    for url in ("/runs?grep=disk", "/jobs?text=disk"):
        assert len((await world.local.get(url)).data) == 1
        assert (await client.get(url)).data == []


async def test_the_dashboard_shows_the_line_as_text(world, admin, monkeypatch):
    job = await world.job(name="backup", action={"kind": "command", "argv": ["df", "<b>disk</b>"]})
    await printed(world, job, b"fine\n", b"x" * 500 + b" <b>disk</b> full\n")
    assert "backup df <b>disk</b>" in (await admin.open("jobs?search=disk")).text
    page = await admin.click("Search the output of runs")
    assert "xx <b>disk</b> full" in page.text and "x" * 200 not in page.text
    assert "Searched back" not in page.text
    monkeypatch.setattr(text_search, "MOST_RUNS", 1)
    world.clock.us += 3_600_000_000
    await world.local.patch("/jobs/1", {"overlap": "allow", "max_running": 2})
    await printed(world, job, b"disk again\n")
    page = await admin.open("runs?grep=disk")
    assert "disk again Search older runs Searched back to Mon 2 Feb 03:40:02." in page.text
    page = await admin.click("Search older runs")
    assert "full" in page.text
    assert "Searched back" not in page.text
