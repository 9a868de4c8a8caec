"""A failure explains itself: the line of its output that shows the cause, and what changed.

No node runs here. Each test has one job, with the id 1, and `store_run` writes its runs into the
store. Output is given as pairs of a stream ("out" or "err") and bytes.
"""

import pytest
from msgspec.structs import replace

from everbell.core.health.failures import read_cause
from everbell.domain.cluster.node import name_scope
from everbell.domain.stored_sentences import RESENT_NOTE
from everbell.ports.store import OutputChunk
from everbell.usecases.context import LOCAL
from everbell.usecases.ledger import explain_run
from support.contracts.making import decision, end

SEC = 1_000_000
MINUTE = 60 * SEC
FAILED = {"state": "failed", "code": 1, "error": "exit code 1", "failures": "count"}
RETURNED_500 = FAILED | {"code": 500, "error": "shop returned 500"}
STATUS_LINE = ("out", b"HTTP 500 Internal Server Error\n")


async def store_run(world, *output, node="web1:9091", **result):
    """Store a run of the job's next slot that took 41 s. Without a `result`, it succeeded."""
    job = await world.store.get_job(1)
    slot_us = job.next_slot_us
    world.clock.us = slot_us + 50 * SEC

    node_id = f"id-{slot_us}"
    await world.store.remember(name_scope(node_id), node, b"", slot_us)  # the node's name
    claim = decision(job, next_us=slot_us + 5 * MINUTE)
    [claimed] = await world.store.decide(node_id, [claim], slot_us)
    [run] = claimed.runs

    offset = 0
    for stream, data in output:
        await world.store.append_output([OutputChunk(run.key, 1, offset, stream, slot_us, data)])
        offset += len(data)

    finish = end(run, started_us=slot_us, finished_us=slot_us + 41 * SEC, **result)
    await world.store.finish([finish], slot_us)
    return run


async def why(client):
    return (await client.get("/jobs/1/why")).data


async def assert_failure_is_shown(world, run, *, verdict, last_line):
    """Check what `why` and `status` show of a first run, and that its own error is unchanged."""
    explained = await why(world.local)
    assert explained["verdict"] == verdict
    assert "last success: none is stored" in explained["facts"]
    [problem] = (await world.local.get("/status")).data["attention"]
    assert problem["last_line"] == last_line
    stored = (await world.local.get(f"/runs/{run.id}")).data
    assert stored["error"] == "exit code 1"
    assert explained["slot"]["run"]["error"] == "exit code 1"


CAUSES = {
    "blank lines and stdout are skipped": (
        [("err", b"warning\ndisk full\n\n \n"), ("out", b"done\n")],
        "disk full",
    ),
    "a line in two chunks is joined": (
        [("err", b"disk "), ("out", b"other\n"), ("err", b"full")],
        "disk full",
    ),
    "a progress bar and colors are removed": (
        [("err", b"10%\r90%\r\x1b[K\x1b[1;31mdisk\x1b(B\x1b[m full\r\n")],
        "disk full",
    ),
    "a title, a spinner and controls are removed, and invalid UTF-8 is replaced": (
        [("err", b"\x1b]0;title\x07|\b/\bdisk\0\t\xe2\x80\xaefull \xff\n")],
        "disk full \ufffd",
    ),
    "a note of the node is skipped": (
        [("err", b"disk full\neverbell: could not kill 12\n")],
        "disk full",
    ),
    "an indented line and a line without an error are skipped": (
        [("err", b"disk full\n\tnot sure why\ncleaning up\n")],
        "disk full",
    ),
    "a long line is cut to 200 characters": ([("err", b"x" * 5000)], "x" * 199 + "…"),
}


@pytest.mark.parametrize(("output", "line"), CAUSES.values(), ids=list(CAUSES))
async def test_why_and_status_show_the_line_with_the_cause(world, output, line):
    await world.job()

    run = await store_run(world, *output, **FAILED)

    verdict = f"failed: exit code 1: {line}"
    await assert_failure_is_shown(world, run, verdict=verdict, last_line=line)


@pytest.mark.parametrize(
    "output",
    [("err", b"exit code 1\n"), ("out", b"no error\n")],
    ids=["it repeats the error", "only stdout"],
)
async def test_why_and_status_show_no_line_that_explains_nothing(world, output):
    await world.job()

    run = await store_run(world, output, **FAILED)

    await assert_failure_is_shown(world, run, verdict="failed: exit code 1", last_line="")


@pytest.mark.parametrize(
    ("reason", "output", "ending"),
    [
        ("nothing_to_do", [("out", b"looking\n0 new files\n")], ": 0 new files"),
        ("nothing_to_do", [("err", b"ConditionA=b failed.\nConditions failed.\n")], "=b failed."),
        ("nothing_to_do", [], "nothing to do"),
        ("overlap", [("err", b"other\n")], "still active"),
    ],
    ids=["last line", "line above a summary", "no output", "not skipped by a check"],
)
async def test_why_shows_the_last_line_of_a_check(world, reason, output, ending):
    await world.job()

    await store_run(world, *output, state="skipped", reason=reason)

    assert (await why(world.local))["verdict"].endswith(ending)


@pytest.mark.parametrize("notes", [[], [("err", RESENT_NOTE)]], ids=["sent", "resent"])
@pytest.mark.parametrize(
    ("body", "shown"),
    [
        pytest.param(
            b'{\r\n  "error": "<b> is locked"\r\n}', ': { "error": "<b> is locked" }', id="JSON"
        ),
        pytest.param(
            b"\x1b]0;title\x07\x1b[31mno\t\xe2\x80\xaetable\xc2\x9b\n", ": no table", id="controls"
        ),
        pytest.param(b"a" + "é".encode() * 40_000, f": a{'é' * 198}…", id="cut to 200 characters"),
        pytest.param(b"\xef\xbb\xbf\n<!doctype html><title>Error</title>", "", id="HTML with BOM"),
        pytest.param(b"\x89PNG\r\n", "", id="not UTF-8"),
        pytest.param(b"\0\0\0\x05error", "", id="null bytes"),
        pytest.param(b"500\n", "", id="repeats the error"),
        pytest.param(b"", "", id="empty"),
    ],
)
async def test_why_shows_the_start_of_a_response_in_json_or_plain_text(world, notes, body, shown):
    await world.job()

    await store_run(world, *notes, STATUS_LINE, ("out", body), **RETURNED_500)

    assert (await why(world.local))["verdict"] == f"failed: shop returned 500{shown}"


async def test_the_response_of_a_success_is_not_shown(world):
    await world.job()

    await store_run(world, ("out", b"HTTP 200 OK\n3 orders"), code=200)

    assert "orders" not in str(await why(world.local))


async def test_the_cause_for_alerts_has_no_response(world):
    await world.job()

    run = await store_run(world, STATUS_LINE, ("out", b"error: no orders"), **RETURNED_500)

    assert await read_cause(world.store, await world.store.get_run(run.key)) == ""


async def test_a_response_is_hidden_from_other_projects(world):
    await world.job()
    await store_run(world, STATUS_LINE, ("out", b"no orders"), **RETURNED_500)
    job = await world.store.get_job(1)

    answer = await explain_run.why(world.services, job, actor=replace(LOCAL, project_id=99))

    assert "orders" not in str(answer)


async def test_a_failure_is_compared_with_the_last_success(world):
    await world.job()
    await store_run(world, ("err", b"a warning\n"), node="web1:9091")
    assert "warning" not in str(await why(world.local)), "a success shows no output"

    await store_run(world, node="web1:4711", **FAILED)  # another port on the same machine

    success, since, *_ = (await why(world.local))["facts"]
    assert success.startswith("last success: 20")  # the year begins
    assert success.endswith(" UTC, on web1, took 41s")
    assert since == "since then: same version and machine"


async def test_a_secret_that_changed_since_the_last_success_is_named(world):
    for name in ("TOKEN", "OLD", "UNUSED"):
        await world.local.put(f"/secrets/{name}", {"value": "first value"})
    headers = {"a": "${secret.TOKEN}", "b": "${secret.OLD}"}
    await world.job(action={"kind": "http", "url": "https://example.com/", "headers": headers})
    await store_run(world)
    for name in ("TOKEN", "UNUSED"):
        await world.local.put(f"/secrets/{name}", {"value": "second value"})

    await store_run(world, **FAILED)

    assert "since then: the secret `TOKEN` was changed" in (await why(world.local))["facts"]


@pytest.fixture
async def edited_and_moved(world):
    """The job succeeded and failed on web1. Then it was edited, and failed on web2."""
    await world.job()
    await store_run(world, ("err", b"a warning\n"), node="web1:9091")
    await store_run(world, node="web1:4711", **FAILED)
    await world.local.patch("/jobs/1", {"description": "edited"})
    await store_run(world, node="web2", **FAILED)


async def test_an_edit_and_a_new_machine_since_the_last_success_are_named(world, edited_and_moved):
    facts = (await why(world.local))["facts"]

    assert "since then: the job was changed (version 1 to 2); this run was on web2" in facts


async def test_a_key_bound_to_a_project_gets_no_names_of_machines(world, edited_and_moved):
    bound_client = await world.client(project="default")

    facts = (await why(bound_client))["facts"]

    changes = "since then: the job was changed (version 1 to 2); this run was on another machine"
    assert changes in facts
    assert "web" not in str(facts)


async def test_only_a_search_of_the_output_returns_the_matching_line(world):
    await world.job()
    await store_run(world, ("err", b"starting\ndisk full\ncleaning up\n"), **FAILED)

    [found] = (await world.local.get("/runs?grep=DISK")).data
    listed, *_ = (await world.local.get("/runs")).data

    assert found["matching_line"] == "disk full"
    assert "matching_line" not in listed


async def test_why_and_status_show_the_error_in_the_ping_of_an_external_job(world):
    await world.job(action={"kind": "external"})

    await store_run(world, ("out", b"error: remote disk is full\nphotos/cat.jpg\n"), **FAILED)

    said = await why(world.local)
    assert said["verdict"] == "failed: exit code 1: error: remote disk is full"
    [problem] = (await world.local.get("/status")).data["attention"]
    assert problem["last_line"] == "error: remote disk is full"


async def test_a_ping_that_names_no_error_gives_no_cause(world):
    await world.job(action={"kind": "external"})

    await store_run(world, ("out", b"photos/cat.jpg\n"), **FAILED)

    assert (await why(world.local))["verdict"] == "failed: exit code 1"
