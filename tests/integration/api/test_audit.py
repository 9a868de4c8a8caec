"""Who changed what: every writing route leaves an entry, and only if it changed something.

An entry's `before` and `after` are digests of the changed record; "" means that it doesn't exist.
"""

from collections import defaultdict
from itertools import pairwise

import pytest
from msgspec.structs import replace

from everbell.api.table import ENDPOINTS
from support.contracts.making import node

HOOK = {"kind": "http", "url": "http://example.com/hook"}
JOB = {"name": "j", "schedule": "@hourly", "action": HOOK}

PAST = {"from": "2026-02-02T02:00:00Z", "to": "2026-02-02T02:00:00Z"}
APPLIED = {"jobs": [{**JOB, "project": "q", "description": "y"}], "take_over": True}

# One good request for every route that changes something, in an order that works.
# The columns: route, method, path, body, and the entry that it leaves (None = it changes nothing).
LATER = {"at": "2026-03-01T00:00:00Z"}
STEPS = [
    ("projects_create", "POST", "/projects", {"name": "p"}, "project.create"),
    ("projects_change", "PATCH", "/projects/p", {"description": "d"}, "project.change"),
    ("projects_replace", "PUT", "/projects/p", {"name": "q"}, "project.change"),
    ("projects_change_hosts", "PATCH", "/projects/q/hosts", {"allow": ["app"]}, "host.allow"),
    ("projects_change_hosts", "PATCH", "/projects/q/hosts", {"allow": ["app"]}, None),
    ("projects_change_hosts", "PATCH", "/projects/q/hosts", {"remove": ["app"]}, "host.remove"),
    ("jobs_create", "POST", "/jobs", {**JOB, "project": "q"}, "job.create"),
    ("jobs_change", "PATCH", "/jobs/j", {"data": "x"}, "job.change"),
    ("jobs_replace", "PUT", "/jobs/j", JOB, "job.change"),
    ("jobs_restore", "POST", "/jobs/j/restore", {"version": 2}, "job.change"),
    ("jobs_erase_actions", "DELETE", "/jobs/j/earlier-actions", None, "job.erase_actions"),
    ("jobs_run_many", "POST", "/batch/runs", {"jobs": ["j"]}, "run.start"),
    (
        "jobs_change_many",
        "POST",
        "/batch/changes",
        {"action": "disable", "jobs": ["j"]},
        "job.disable",
    ),
    ("jobs_enable", "POST", "/jobs/j/enable", None, "job.enable"),
    ("jobs_disable", "POST", "/jobs/j/disable", None, "job.disable"),
    ("jobs_enable", "POST", "/jobs/j/enable", None, "job.enable"),
    ("jobs_skip_next", "POST", "/jobs/j/skip-next", None, "job.skip_next"),
    ("jobs_unskip", "POST", "/jobs/j/unskip", None, "job.unskip"),
    ("jobs_run_instead", "POST", "/jobs/j/run-instead", None, "job.run_instead"),
    ("jobs_backfill", "POST", "/jobs/j/backfill", PAST, "job.backfill"),
    ("jobs_cancel_backfill", "POST", "/jobs/j/backfill/cancel", {}, "job.cancel_backfill"),
    ("jobs_backfill", "POST", "/jobs/j/backfill", PAST, "job.backfill"),
    ("runs_cancel", "POST", "/runs/{run}/cancel", None, "run.cancel"),
    ("jobs_mark_done", "POST", "/jobs/j/mark-done", {"slot": PAST["from"]}, "run.mark_done"),
    ("runs_mark_done", "POST", "/runs/{run}/mark-done", None, None),  # it is done already
    ("jobs_run", "POST", "/jobs/j/runs", LATER | {"key": "a"}, "run.start"),
    ("jobs_cancel_key", "POST", "/jobs/j/cancel-key", {"key": "a"}, "run.cancel"),
    ("jobs_run", "POST", "/jobs/j/runs", LATER | {"key": "b1"}, "run.start"),
    ("jobs_cancel_prefix", "POST", "/jobs/j/cancel-prefix", {"prefix": "b"}, "run.cancel"),
    ("jobs_resolve", "POST", "/jobs/j/resolve", None, None),  # nothing to resolve
    ("jobs_run", "POST", "/jobs/j/runs", {"reason": "r"}, "run.start"),
    ("runs_cancel", "POST", "/runs/{run}/cancel", None, "run.cancel"),
    ("runs_retry", "POST", "/runs/{run}/retry", None, "run.retry"),
    ("jobs_delete_finished", "DELETE", "/finished-jobs", None, None),  # none has finished
    (
        "projects_rotate_secret",
        "POST",
        "/projects/1/signing-secret/rotate",
        {},
        "project.rotate_secret",
    ),
    ("failed_retry", "POST", "/failed-work/retry", {}, None),  # nothing has failed
    ("failed_dismiss", "POST", "/failed-work/dismiss", {}, None),
    ("failed_scan", "POST", "/failed-work/scan", {}, None),
    ("jobs_hold", "POST", "/jobs/j/hold", {"reason": "r"}, "hold.create"),
    ("holds_release", "POST", "/holds/1/release", {"missed": "skip"}, "hold.release.skip"),
    ("holds_create", "POST", "/holds", {"scope": "all"}, "hold.create"),
    ("credentials_create", "POST", "/credentials", {"name": "c"}, "credential.create"),
    ("credentials_change", "PATCH", "/credentials/2", {"scopes": ["read"]}, "credential.change"),
    ("credentials_rotate", "POST", "/credentials/2/rotate", None, "credential.rotate"),
    ("credentials_revoke", "DELETE", "/credentials/2", None, "credential.revoke"),
    ("sessions_link", "POST", "/sign-in-links", None, "link.create"),
    ("sessions_revoke", "DELETE", "/sessions/3", None, "link.end"),
    ("people_invite", "POST", "/people", {"name": "ann", "role": "viewer"}, "person.invite"),
    ("people_change", "PATCH", "/people/ann", {"role": "admin"}, "person.change"),
    ("people_reset", "POST", "/people/ann/reset", None, "person.reset"),
    ("people_remove", "DELETE", "/people/ann", None, "person.remove"),
    ("limits_set", "PUT", "/limits/db?project=q", {"most": 2}, "limit.set"),
    ("limits_delete", "DELETE", "/limits/db?project=q", None, "limit.delete"),
    ("secrets_set", "PUT", "/secrets/key?project=q", {"value": "x"}, "secret.set"),
    ("secrets_rotate", "POST", "/secrets/key/rotate?project=q", {"value": "y"}, "secret.rotate"),
    ("secrets_delete", "DELETE", "/secrets/key?project=q", None, "secret.delete"),
    ("nodes_drain", "POST", "/nodes/gone/drain", {"reason": "r"}, "node.drain"),
    ("nodes_resume", "POST", "/nodes/gone/resume", None, "node.resume"),
    ("nodes_remove", "DELETE", "/nodes/gone", None, "node.remove"),
    ("agents_add", "POST", "/agents", {"name": "web1"}, "agent.add"),
    ("agents_remove", "DELETE", "/agents/web1", None, "agent.remove"),
    ("jobs_apply", "POST", "/apply", APPLIED, "job.change"),
    ("jobs_delete", "DELETE", "/jobs/j?keep=true", None, "job.delete"),
    ("jobs_undelete", "POST", "/jobs/j/undelete", None, "job.create"),
    ("jobs_delete", "DELETE", "/jobs/j", None, "job.delete"),
    ("projects_delete", "DELETE", "/projects/q", None, "project.delete"),
]
READS = {"schedules_preview", "crontabs_preview"}  # these use POST, but write nothing


async def read_log(client):
    """Return the audit log, oldest entry first."""
    page = (await client.get("/audit")).json()
    entries = page["data"]
    while cursor := page["page"]["next"]:
        page = (await client.get(f"/audit?cursor={cursor}")).json()
        entries += page["data"]
    return entries[::-1]


def whats(entries):
    return [entry["what"] for entry in entries]


async def take_all_steps(world):
    """Send the requests of `STEPS` as `ann`. Return each new entry with the route that added it."""
    await world.store.heartbeat(replace(node("g", lease=world.clock.us - 1), name="gone"))
    ann = await world.client(name="ann", scopes=["admin"])
    log = await read_log(ann)
    assert whats(log) == ["credential.create"]  # her own key

    run_id, added = "", []
    for route, method, path, body, _ in STEPS:
        headers = {"x-request-id": f"req-{route}"}
        response = await ann.request(method, path.replace("{run}", run_id), body, headers=headers)
        assert response.status < 300, (route, response.text)
        if route == "jobs_run":
            run_id = response.data["id"]
        if route == "jobs_backfill":
            run_id = response.data["slots"][0]["run"]["id"]
        earlier, log = log, await read_log(ann)
        assert whats(log[: len(earlier)]) == whats(earlier), f"{route} changed earlier entries"
        added += [(route, entry) for entry in log[len(earlier) :]]
    return added


def test_no_route_is_forgotten():
    writing_routes = {one.name for one in ENDPOINTS if one.method != "GET"} - READS
    tested_routes = {route for route, *_ in STEPS}

    assert writing_routes == tested_routes


async def test_every_change_leaves_one_entry_that_names_its_author_and_request(world):
    expected = [(route, what) for route, *_, what in STEPS if what is not None]

    added = await take_all_steps(world)

    logged = [(route, entry["what"]) for route, entry in added]
    assert logged == expected
    for route, entry in added:
        assert entry["who"] == "ann", route
        assert entry["credential_id"] == 1, route
        assert entry["address"] == "127.0.0.1", route
        assert entry["request_id"] == f"req-{route}"
        assert entry["at"].endswith("Z"), route


async def test_the_digests_of_a_job_or_project_form_a_chain_until_its_deletion(world):
    added = await take_all_steps(world)

    entries = [entry for _, entry in added if entry["kind"] in ("project", "job")]
    histories = defaultdict(list)
    for entry in entries:
        histories[entry["kind"], entry["target"]].append(entry)
    for history in histories.values():
        assert history[0]["before"] == "", history[0]["request_id"]
        for previous, entry in pairwise(history):
            assert entry["before"] == previous["after"], entry["request_id"]
    without_after = [entry for entry in entries if not entry["after"]]
    assert whats(without_after) == ["job.delete", "job.delete", "project.delete"]


async def test_what_is_refused_leaves_no_entry(world):
    job = await world.job()
    log_before = await read_log(world.local)
    wrong_version = {"if-match": '"9"'}

    for method, path, body, headers in (
        ("POST", "/jobs", {**JOB, "name": job["name"]}, {}),
        ("PUT", f"/jobs/{job['id']}", {**JOB, "schedule": "x"}, {}),
        ("PATCH", f"/jobs/{job['id']}", {"description": "x"}, wrong_version),
        ("DELETE", f"/jobs/{job['id']}", None, wrong_version),
        ("DELETE", "/jobs/99", None, {}),
        ("POST", "/projects", {"name": ""}, {}),
    ):
        response = await world.local.request(method, path, body, headers=headers)
        assert response.status >= 400, (method, path)

    assert whats(await read_log(world.local)) == whats(log_before)


async def test_the_administrator_of_a_project_reads_only_its_entries(world):
    for name in ("mine", "yours"):
        await world.local.post("/projects", {"name": name})
        await world.job(name=f"job of {name}", project=name)
    admin = await world.client(project="mine", scopes=["admin"])

    log = await read_log(admin)

    project_ids = {entry["project_id"] for entry in log}
    assert project_ids == {1}  # `mine`
    assert set(whats(log)) == {"project.create", "job.create", "credential.create"}


async def test_only_administrators_read_the_log(world):
    writer = await world.client(scopes=["read", "run", "write"])

    assert (await writer.get("/audit")).status == 403


@pytest.mark.parametrize("limit", [1, 2, 3])
async def test_the_log_is_paged_newest_first(world, limit):
    for number in range(5):
        await world.local.post("/projects", {"name": f"p{number}"})

    pages = [(await world.local.get(f"/audit?limit={limit}")).json()]
    while (cursor := pages[-1]["page"]["next"]) is not None:
        pages.append((await world.local.get(f"/audit?limit={limit}&cursor={cursor}")).json())

    project_ids = [entry["target"] for page in pages for entry in page["data"]]
    assert project_ids == ["5", "4", "3", "2", "1"]
