"""Pipelines, retired jobs, memory limits and slots that count, each with a large input."""

import contextlib
import json
import time
import urllib.request

import psutil

from bench.everyday.operations import signed_in
from bench.everyday.site import URL
from bench.shared.distance import DELAY_MS, distant
from support.servers.postgres_server import PostgresServer

RETIRED_JOBS = 5000
COUNTING_JOBS = 20_000
LIMITED_RUNS = 200
SLEEP_S = 10


def with_large_features(site):
    site.build()
    Features(site, "features").measure()


def with_large_features_on_postgres(site):
    """PostgreSQL is 2 ms away, and round trips count as "sql"."""
    site.database = None
    site.build()
    server = PostgresServer()
    with contextlib.closing(server), distant(server.url(server.new_database()), 0) as database:
        site.setup("migrate", "--to", database.url)
        database.set_delay(DELAY_MS)
        site.database = database
        Features(site, "distant").measure()
    site.database = None


def script(text):
    return {"kind": "script", "text": text}


class Features:
    """The scenes, which share one node. Their figures' names begin with ``prefix``."""

    def __init__(self, site, prefix):
        self._site = site
        self._prefix = prefix
        self._place = site.scratch / "elsewhere"

    def measure(self):
        site = self._site
        site.start(f"{self._prefix}: start")
        key = site.key()
        self._api = urllib.request.build_opener()
        self._api.addheaders = [("x-api-key", key["api_key"]), ("x-secret-key", key["api_secret"])]
        self._browser = signed_in(site)
        self._pipeline()
        self._memory_limits()
        self._retired_jobs()
        self._counting_slots()
        site.stop()

    def _pipeline(self):
        daily = {"schedule": "0 2 * * *", "action": script("echo $EVERBELL_DAY_BEFORE")}
        steps = [
            daily | {"name": "extract"},
            daily | {"name": "transform", "needs": ["extract"]},
            daily | {"name": "report", "needs": ["transform"]},
        ]
        self._apply("pipeline", "three steps", steps)
        year = ("backfill", "report", "--from", "365d ago", "--max", "400")
        year += ("--include", "upstream,succeeded")
        self._command("pipeline", *year, "--dry-run")
        self._command("pipeline", *year, "--yes")
        self._command("pipeline", "why", "report")
        self._wait("pipeline", "the rest of 1,095 runs", "report")
        self._command("pipeline", "run", "list", "--job", "report")
        self._look("pipeline", api=["jobs/report/why"], pages=["jobs/report", "runs"])

    def _memory_limits(self):
        for name, fields in (("unlimited", {}), ("limited", {"max_memory": "200M"})):
            action = script(f"sleep {SLEEP_S}")
            job = {"name": name, "action": action, "overlap": "allow", "max_running": LIMITED_RUNS}
            self._apply(name, "one job", [job | fields])
            self._site.measure(
                f"{self._prefix}: {name}: {LIMITED_RUNS} runs of {SLEEP_S} s, with the launcher",
                lambda name=name: self._run_many(name),
                rounds=1,
            )

    def _run_many(self, job):
        before_s = self._launcher_cpu()
        for _ in range(LIMITED_RUNS):
            self._api.open(urllib.request.Request(f"{URL}/api/v1/jobs/{job}/runs", method="POST"))
        self._until_done(job)
        return self._launcher_cpu() - before_s, self._site.node_peak_mb(), 0, ""

    def _launcher_cpu(self):
        children = psutil.Process(self._site.node.pid).children()
        return sum(child.cpu_times().user + child.cpu_times().system for child in children)

    def _retired_jobs(self):
        jobs = yearly_jobs("tenant", RETIRED_JOBS)
        self._apply("retired", "add", jobs)
        self._apply("retired", "remove", jobs[:1])
        self._site.wait_until_quiet()
        for words in (("job", "list"), ("job", "undelete"), ("status",), ("export",)):
            self._command("retired", *words)
        self._look("retired", api=["jobs", "job-counts"], pages=["", "jobs", "jobs/deleted"])
        self._apply("retired", "revert", jobs)

    def _counting_slots(self):
        jobs = yearly_jobs("invoice", COUNTING_JOBS, misfire={"policy": "all"})
        self._apply("counting", "add", jobs)
        self._site.wait_until_quiet()
        for words in (("failed", "list"), ("failed", "retry", "--dry-run"), ("status",)):
            self._command("counting", *words)
        self._command("counting", "simulate")
        self._look("counting", api=["failed-work", "failed-work/count"], pages=["", "failed"])

    def _apply(self, owner, purpose, jobs):
        (self._place / f"{owner}.json").write_text(json.dumps({"owner": owner, "jobs": jobs}))
        self._command(f"{owner}, {purpose}", "apply", "-f", f"{owner}.json", "--yes")

    def _command(self, scene, *words):
        site = self._site
        name = f"{self._prefix}: {scene}: {' '.join(words)}"
        site.program(name, [site.everbell, *words], 1, self._place, site.client_env())

    def _look(self, scene, *, api, pages):
        for opener, paths, root in ((self._api, api, "/api/v1"), (self._browser, pages, "/ui")):
            for path in paths:
                name = f"{self._prefix}: {scene}: {root}/{path}"
                self._site.request(name, opener, f"{URL}{root}/{path}")

    def _wait(self, scene, purpose, job):
        def work():
            self._until_done(job)
            return 0, self._site.node_peak_mb(), 0, ""

        self._site.measure(f"{self._prefix}: {scene}: {purpose}", work, rounds=1)

    def _until_done(self, job):
        unfinished = f"{URL}/api/v1/runs?job={job}&state=queued,claimed,running&limit=1"
        while json.load(self._api.open(unfinished))["data"]:
            time.sleep(1)


def yearly_jobs(prefix, count, **fields):
    return [
        {
            "name": f"{prefix}-{number}",
            "schedule": f"{number % 60} {number % 24} {number % 28 + 1} 6 *",
            "action": {"kind": "command", "argv": ["echo", str(number)]},
            **fields,
        }
        for number in range(count)
    ]
