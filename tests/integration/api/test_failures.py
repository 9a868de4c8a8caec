"""A failure explains itself: the last line of its error output, and what changed."""

import pytest
from msgspec.structs import replace

from everbell.core.health.failures import read_cause
from everbell.domain.reasons import RESENT_NOTE
from everbell.domain.records import name_scope
from everbell.ports.store import OutputChunk
from everbell.usecases.context import LOCAL
from everbell.usecases.ledger import explain_run
from support.contracts.making import decision, end

MINUTE = 60_000_000
FAILED = {"state": "failed", "code": 1, "error": "exit code 1", "failures": "count"}
RETURNED_500 = FAILED | {"code": 500, "error": "shop returned 500"}
STATUS_LINE = ("out", b"HTTP 500 Internal Server Error\n")


async def ran(world, *output, node="web1:9091", **result):
    """Let the next slot of the job pass on a node; ``output`` has streams and their data."""
    job = await world.store.get_job(1)
    at = job.next_slot_us
    world.clock.us = at + 50_000_000
    await world.store.remember(name_scope(f"id-{at}"), node, b"", at)
    [it] = await world.store.decide(f"id-{at}", [decision(job, next_us=at + 5 * MINUTE)], at)
    [run], offset = it.runs, 0
    for stream, data in output:
        await world.store.append_output([OutputChunk(run.key, 1, offset, stream, at, data)])
        offset += len(data)
    await world.store.finish([end(run, started_us=at, finished_us=at + 41_000_000, **result)], at)
    return run


async def why(client):
    return (await client.get("/jobs/1/why")).data


@pytest.mark.parametrize(
    ("output", "line"),
    [
        ([("err", b"warning\ndisk full\n\n \n"), ("out", b"done\n")], "disk full"),
        ([("err", b"disk "), ("out", b"other\n"), ("err", b"full")], "disk full"),
        ([("err", b"10%\r90%\r\x1b[K\x1b[1;31mdisk\x1b(B\x1b[m full\r\n")], "disk full"),
        ([("err", b"\x1b]0;title\x07|\b/\bdisk\0\t\xe2\x80\xaefull \xff\n")], "disk full \ufffd"),
        ([("err", b"disk full\neverbell: could not kill 12\n")], "disk full"),
        ([("err", b"disk full\n\tnot sure why\ncleaning up\n")], "disk full"),
        ([("err", b"x" * 5000)], "x" * 199 + "…"),
        ([("err", b"exit code 1\n")], ""),
        ([("out", b"no error\n")], ""),
    ],
)
async def test_why_and_status_show_the_last_line_and_the_error_stays(world, output, line):
    await world.job()
    run = await ran(world, *output, **FAILED)
    said = await why(world.local)
    assert said["verdict"] == "failed: exit code 1" + (line and f": {line}")
    assert "last success: none is stored" in said["facts"]
    [problem] = (await world.local.get("/status")).data["attention"]
    assert problem["last_line"] == line
    stored = (await world.local.get(f"/runs/{run.id}")).data
    assert stored["error"] == "exit code 1"
    assert said["slot"]["run"]["error"] == "exit code 1"


@pytest.mark.parametrize(
    ("reason", "output", "line"),
    [
        ("nothing_to_do", [("out", b"looking\n0 new files\n")], ": 0 new files"),
        ("nothing_to_do", [("err", b"ConditionA=b failed.\nConditions failed.\n")], "=b failed."),
        ("nothing_to_do", [], "nothing to do"),
        ("overlap", [("err", b"other\n")], "still active"),
    ],
)
async def test_why_shows_the_last_line_of_a_check(world, reason, output, line):
    await world.job()
    await ran(world, *output, state="skipped", reason=reason)
    assert (await why(world.local))["verdict"].endswith(line)


@pytest.mark.parametrize("notes", [[], [("err", RESENT_NOTE)]], ids=["sent", "resent"])
@pytest.mark.parametrize(
    ("body", "shown"),
    [
        (b'{\r\n  "error": "<b> is locked"\r\n}', ': { "error": "<b> is locked" }'),
        (b"\x1b]0;title\x07\x1b[31mno\t\xe2\x80\xaetable\xc2\x9b\n", ": no table"),
        pytest.param(b"a" + "é".encode() * 40_000, f": a{'é' * 198}…", id="long"),
        (b"\xef\xbb\xbf\n<!doctype html><title>Error</title>", ""),
        (b"\x89PNG\r\n", ""),
        (b"\0\0\0\x05error", ""),
        (b"500\n", ""),
        (b"", ""),
    ],
)
async def test_why_shows_the_start_of_a_response_in_json_or_plain_text(world, notes, body, shown):
    await world.job()

    await ran(world, *notes, STATUS_LINE, ("out", body), **RETURNED_500)

    assert (await why(world.local))["verdict"] == f"failed: shop returned 500{shown}"


async def test_the_response_of_a_success_is_not_shown(world):
    await world.job()

    await ran(world, ("out", b"HTTP 200 OK\n3 orders"), code=200)

    assert "orders" not in str(await why(world.local))


async def test_the_cause_for_alerts_has_no_response(world):
    await world.job()

    run = await ran(world, STATUS_LINE, ("out", b"error: no orders"), **RETURNED_500)

    assert await read_cause(world.store, await world.store.get_run(run.key)) == ""


async def test_a_response_is_hidden_from_other_projects(world):
    await world.job()
    await ran(world, STATUS_LINE, ("out", b"no orders"), **RETURNED_500)
    job = await world.store.get_job(1)

    answer = await explain_run.why(world.services, job, actor=replace(LOCAL, project_id=99))

    assert "orders" not in str(answer)


async def test_a_failure_is_compared_with_the_last_success(world):
    await world.job()
    await ran(world, ("err", b"a warning\n"))
    assert "warning" not in str(await why(world.local))
    await ran(world, node="web1:4711", **FAILED)
    success, since, *_ = (await why(world.local))["facts"]
    assert success.startswith("last success: 20")
    assert success.endswith(" UTC, on web1, took 41s")
    assert since == "since then: same version and machine"
    await world.local.patch("/jobs/1", {"description": "edited"})
    await ran(world, node="web2", **FAILED)
    changed = "since then: the job was changed (version 1 to 2); this run was on "
    assert f"{changed}web2" in (await why(world.local))["facts"]
    facts = (await why(await world.client(project="default")))["facts"]
    assert f"{changed}another machine" in facts
    assert "web" not in str(facts)


async def test_a_search_of_the_output_returns_the_matching_line(world):
    await world.job()
    await ran(world, ("err", b"starting\ndisk full\ncleaning up\n"), **FAILED)
    [found] = (await world.local.get("/runs?grep=DISK")).data
    assert found["matching_line"] == "disk full"
    assert "matching_line" not in (await world.local.get("/runs")).data[0]


async def test_why_and_status_show_the_error_in_the_ping_of_an_external_job(world):
    await world.job(action={"kind": "external"})

    await ran(world, ("out", b"error: remote disk is full\nphotos/cat.jpg\n"), **FAILED)

    said = await why(world.local)
    assert said["verdict"] == "failed: exit code 1: error: remote disk is full"
    [problem] = (await world.local.get("/status")).data["attention"]
    assert problem["last_line"] == "error: remote disk is full"


async def test_a_ping_that_names_no_error_gives_no_cause(world):
    await world.job(action={"kind": "external"})

    await ran(world, ("out", b"photos/cat.jpg\n"), **FAILED)

    assert (await why(world.local))["verdict"] == "failed: exit code 1"
