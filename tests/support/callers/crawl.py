"""Leads a real browser to one page of each route of the demo's dashboard."""

import json
import re
from urllib.parse import urlsplit

from everbell.web.table import ROUTES
from support.processes.nodes import until

NOT_VISITED = {
    "runs/{id}/output",  # a download
    "switch",  # for people with several access rules
    "password",
    "jobs/{id}/cancel-backfill",  # only during a backfill
    "jobs/{id}/cancel-key",  # only for a job with keyed runs
}


def route_of(url):
    """Return the route that serves a URL, such as `runs/{id}`, or None."""
    path = urlsplit(url).path.removeprefix("/ui/")
    patterns = {re.sub(r"{\w+}", "[^/]+", it.path): it.path for it in ROUTES}
    return next((it for pattern, it in patterns.items() if re.fullmatch(pattern, path)), None)


def seed(demo, tmp_path):
    """Add one thing of each kind, so that its pages are linked. Return the URLs to begin with."""
    (tmp_path / "token").write_text("swordfish")
    demo.cli("secret", "set", "TOKEN", "--file", str(tmp_path / "token"), "-p", "demo")
    demo.cli("limit", "set", "database", "2", "-p", "demo")
    for project in ("default", "demo"):
        demo.cli("project", "allow", project, "app:8000")
    demo.cli("person", "invite", "colleague", "--role", "viewer")
    demo.cli("agent", "add", "web1", "--label", "role=web")
    demo.cli("alert", "create", "ops", "--to", demo.url, "--on", "parked", "-p", "demo")
    demo.cli("job", "create", "elsewhere", "--external", "--every", "1h")
    long_name = "long-" + "x" * 150
    demo.cli("job", "create", long_name, "--", "sleep", "3600")  # outlasts every test

    # A run gives up waiting for a job that fails.
    demo.cli("job", "create", "hooked", "--start-url", "--every", "1s", "--once", "--", "false")
    needs_hooked = ("--needs", "hooked", "--needs-wait", "1s", "--every", "2s", "--once")
    demo.cli("job", "create", "after", *needs_hooked, "--", "true")
    list_failed = ("run", "list", "--job", "after", "--state", "failed", "-o", "name")
    given_up_run = until(lambda: demo.cli(*list_failed).strip(), 120, "the end of the wait")

    # A job has a history, a run is unfinished, a hold is active, and another hold is planned.
    demo.cli("job", "edit", "elsewhere", "--description", "changed")
    demo.cli("job", "edit", long_name, "--description", "changed")
    demo.cli("job", "create", "obsolete", "--", "true")
    demo.cli("job", "delete", "obsolete", "--yes")
    unfinished_run = demo.cli("job", "run", long_name, "-o", "name").strip()
    demo.cli("hold", "project", "demo", "--reason", "maintenance")
    later = ("--from", "3h", "--until", "1h")
    demo.cli("hold", "job", "elsewhere", *later)

    # A coming run is skipped, a job has its own hold, and a project is empty.
    demo.cli("job", "create", "skipped", "--every", "1d", "--", "true")
    demo.cli("job", "skip-next", "skipped", "--yes")
    held_job = _created_id(demo.cli("job", "create", "held", "--json", "--", "true"))
    demo.cli("hold", "job", "held")
    empty_project = _created_id(demo.cli("project", "create", "empty", "--json"))

    # A job is parked.
    demo.cli("job", "create", "parked", "--every", "1s", "--park-after", "1", "--", "false")
    until(lambda: _parked_jobs(demo), 120, "the job is parked")

    paths = [
        "",
        "jobs/1",
        "jobs/1/backfill",
        "jobs/elsewhere",
        "jobs/elsewhere/history",
        "jobs/hooked",
        "jobs/nightly",
        "jobs/skipped",
        "jobs/skipped/delete",
        "jobs/parked",
        f"jobs/{long_name}/restore?version=1",
        f"projects/{empty_project}/delete",
        f"runs/{unfinished_run}",
        f"runs/{given_up_run}",
        "none",  # no such page
        "sign-in",
        "finished/delete",  # only linked while there are finished jobs
        "selected/delete?job=3,4",
        "selected/disable?job=1,2",
        "selected/tag?job=1,2",
        f"selected/release?job={held_job}",
    ]
    return [demo.url + path for path in paths]


def _created_id(output):
    return json.loads(output)["data"]["id"]


def _parked_jobs(demo):
    return json.loads(demo.cli("status", "--json"))["data"]["parked"]


def crawl(page, start_urls):
    """Open each start page, and then one linked page of each other route. Yield each open URL."""
    seen_routes, links = set(NOT_VISITED), []

    def urls():
        yield from start_urls
        yield from (link for link in links if route_of(link) not in seen_routes)

    for url in urls():
        seen_routes.add(route_of(url))
        page.goto(url)
        yield url
        links.extend(page.eval_on_selector_all("a:not(svg a)", "all => all.map(it => it.href)"))
