"""The operations that are measured, by interface."""

import contextlib
import http.cookiejar
import http.server
import json
import os
import re
import subprocess
import sys
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

from bench.everyday.installation import functions_of
from bench.everyday.site import URL
from bench.shared.distance import DELAY_MS, distant
from support.servers.postgres_server import PostgresServer

READING = (
    "job list",
    "job list --json",
    "job get task-0",
    "job get task-36",
    "why task-36",
    "status",
    "job logs task-36",
    "run list",
    "run list --job task-36",
    "run list --state failed",
    "run list --grep refused",
    "run list --grep nowhere",
    "run list --state lost",
    "run list --trigger chain",
    "run list --running-at 03:00",
    "simulate --down 22:00-02:00",
    "failed retry --dry-run",
    "export --crontab",
    "job next task-70",
    "job next",
    "failed list",
    "alert list",
    "project list",
    "audit",
    "verify",
    "verify --job task-36",
    "report",
    "export",
    "export --format yaml",
    "apply -f jobs.json --plan",
    "apply -f jobs.json",
    "import crontab crontab --dry-run",
)
CHANGING = (
    "job create extra --every 7h -- date",
    "job edit extra --timeout 5m",
    "job skip-next extra",
    "job unskip extra",
    "job delete extra --yes",
    "job undelete extra",
    "job delete extra -y",
    "hold job task-36",
    "hold release task-36 --missed skip",
    "hold all",
    "hold release all --missed once",
)
PAGES = (
    *("", "jobs", "jobs?q=task-3", "jobs/1", "jobs/37", "jobs/37/edit", "jobs/new", "runs"),
    *("?period=month", "jobs?show=failing", "runs?state=lost", "jobs/37/history"),
    *(
        "runs?state=failed",
        "failed",
        "report",
        "account",
        "jobs/deleted",
        "next",
        "alerts",
        "alerts/new",
    ),
    *("projects", "nodes", "audit", "settings", "secrets", "limits", "credentials", "holds/new"),
)
LISTS = (
    *(
        "jobs",
        "jobs?failing=true",
        "jobs?tag=critical",
        "jobs?text=export",
        "jobs/37",
        "jobs/37/why",
    ),
    *("jobs/37/alerts", "runs", "runs?state=failed", "runs?job=37", "failed-work", "job-counts"),
    *("failed-work/count", "status", "doctor", "totals", "report", "ledger", "slots", "next-runs"),
    *("projects", "audit", "healthz"),
)
CLIENT = """
import sys
from everbell.client import Client, CommandAction, JobIn
jobs = [JobIn(name=f"{sys.argv[1]}-{it}", schedule=f"{it % 60} {it % 24} 1 * *",
              action=CommandAction(argv=["echo", str(it)])) for it in range(1000)]
with Client(timeout=600) as client:
    if sys.argv[1] == "batch":
        client.jobs.create(jobs)
    elif sys.argv[1] == "single":
        for job in jobs:
            client.jobs.create(job)
    else:
        print(sum(1 for _ in client.jobs.list()))
"""
SEARCH = """
import sqlite3
query = "SELECT count(*) FROM output WHERE instr(lower(CAST(data AS TEXT)), 'nowhere')"
print(sqlite3.connect("everbell.db").execute(query).fetchone())
"""
EMBEDDED = """
import asyncio, shop
async def main():
    async with shop.app.running():
        pass
asyncio.run(main())
"""
CHILD_JOBS = """
@app.job(mode="subprocess")
def in_child():
    return 1

@app.job
def in_thread():
    return 1
"""
PEER = """
import sys
from apscheduler.jobstores.sqlalchemy import SQLAlchemyJobStore
from apscheduler.schedulers.background import BackgroundScheduler
scheduler = BackgroundScheduler(jobstores={"default": SQLAlchemyJobStore("sqlite:///peer.db")})
for it in range(int(sys.argv[1])):
    when = {"minute": it % 60, "hour": it % 24}
    scheduler.add_job("time:time", "cron", id=str(it), replace_existing=True, **when)
scheduler.start()
scheduler.shutdown()
"""
ADMIN = """
import sys, time
from django.contrib.auth.models import User
from django.test import Client
browser = Client(headers={"host": "localhost"})
user, _ = User.objects.get_or_create(username="admin", is_staff=True, is_superuser=True)
browser.force_login(user)
from django.contrib import admin
from django.urls import reverse
for model in admin.site._registry:
    meta = model._meta
    if meta.app_label != "auth" or meta.model_name == "user":
        url = reverse(f"admin:{meta.app_label}_{meta.model_name}_changelist")
        costs = []
        for _ in range(3):
            before = time.process_time()
            assert browser.get(url).status_code == 200
            costs.append(time.process_time() - before)
        print("page", url, min(costs))
costs = []
for _ in range(3):
    before = time.process_time()
    assert browser.get("/admin/everbell/job/1/change/").status_code == 200
    costs.append(time.process_time() - before)
print("page", "/admin/everbell/job/1/change/", min(costs))
"""
FROZEN = """
import shop
from everbell.testing.kit import freeze
with freeze(shop.app, "2026-03-30T21:00:00Z") as time:
    time.advance(hours=24)
"""


def command_line(site):
    for code in ("pass", "import click", "import everbell", "from everbell.client import Client"):
        site.program(f"python: {code}", [site.python, "-c", code], 3)
    site.program(
        "python: from everbell import Everbell",
        [site.python, "-c", "from everbell import Everbell"],
    )
    site.program("python: search all output with SQL", [site.python, "-c", SEARCH])
    for line in ("--help", "apply -f jobs.json --check", "doctor", *READING):
        site.command(line)
    for line in (*CHANGING, "backup copy.db"):
        site.command(line, 1)


def with_files(site):
    """Apply the formats that people write, and then a change of all jobs."""
    elsewhere = site.scratch / "elsewhere"
    for kind in ("toml", "yaml"):
        argv = [site.everbell, "export", "--owner", "team", "--format", kind]
        if site.wants(f"server: apply -f jobs.{kind} --plan"):
            with open(elsewhere / f"jobs.{kind}", "w") as file:
                env = site.env("command", site.client_env())
                subprocess.run(
                    argv, env=env, stdout=file, stderr=subprocess.DEVNULL, cwd=elsewhere, check=True
                )
        site.command(f"apply -f jobs.{kind} --plan", remote=True)
    file = json.loads((elsewhere / "jobs.json").read_text())
    for job in file["jobs"][:-1]:
        job["tags"].append("eu")
    (elsewhere / "tagged.json").write_text(json.dumps(file))
    site.command("apply -f tagged.json --plan", 1, remote=True)
    site.command("apply -f tagged.json", 1, remote=True)


def through_a_node(site):
    site.start("node: start")
    for line in (
        "job list",
        "job get task-36",
        "status",
        "doctor",
        "job edit task-37 --timeout 5m",
    ):
        site.program(f"socket: {line}", [site.everbell, *line.split()])
    for line in READING:
        site.command(line, remote=True)
    for line in CHANGING:
        site.command(line, 1, remote=True)
    key = site.key()
    api = urllib.request.build_opener()
    api.addheaders = [("x-api-key", key["api_key"]), ("x-secret-key", key["api_secret"])]
    for path in LISTS:
        site.request(f"api: {path}", api, f"{URL}/api/v1/{path}")
    site.request("api: /metrics", api, f"{URL}/metrics")
    browser = signed_in(site)
    for path in ("", "?period=month", "jobs"):
        site.request(f"page: /ui/{path}, first visit", browser, f"{URL}/ui/{path}", is_first=True)
    for path in PAGES:
        site.request(f"page: /ui/{path}", browser, f"{URL}/ui/{path}")
    site.command("import crontab crontab", 1, remote=True)
    with_files(site)
    for name, way in (
        ("list all jobs", "list"),
        ("1,000 in a batch", "batch"),
        ("1,000 singly", "single"),
    ):
        site.program(f"client: {name}", [site.python, "-c", CLIENT, way], 1, env=site.client_env())
    site.stop()


def in_python(site):
    place = site.scratch / f"python-{site.size}"
    place.mkdir()
    head = 'from everbell import Everbell\napp = Everbell("shop")\n\n'
    (place / "shop.py").write_text(head + functions_of(site.count, "app.job") + CHILD_JOBS)
    site.setup("init", cwd=place)
    site.program("embedded: import the jobs", [site.python, "-c", "import shop"], 3, place)
    site.program("embedded: first start and stop", [site.python, "-c", EMBEDDED], 1, place)
    site.program("embedded: later start and stop", [site.python, "-c", EMBEDDED], 2, place)
    site.program("embedded: a frozen day in a test", [site.python, "-c", FROZEN], 1, place)
    if site.options.peers:
        argv = [site.python, "-c", PEER, str(site.count)]
        site.program("embedded: APScheduler with SQLAlchemy", argv, 1, place)
    site.start("embedded: start --app", "--app", "shop:app", cwd=place)

    def children_cpu():
        """Return the CPU time of the node's descendants, living or ended."""
        fields = {}
        for file in Path("/proc").glob("[0-9]*/stat"):
            with contextlib.suppress(OSError):
                fields[int(file.parent.name)] = file.read_text().rpartition(")")[2].split()
        family, ticks = [site.node.pid], 0
        for pid in family:
            family += [it for it in fields if int(fields[it][1]) == pid]
            ticks += sum(map(int, fields[pid][13 if pid == site.node.pid else 11 : 15]))
        return ticks / os.sysconf("SC_CLK_TCK")

    def run(job):
        before = children_cpu()
        _, _, code, text = site.call([site.everbell, "job", "run", job, "--wait"], place)
        return children_cpu() - before, site.node_peak_mb(), code, text

    site.program(
        "embedded: a plain child", [site.python, "-c", "import everbell.executors.python_child"], 3
    )
    site.measure("embedded: a run in a thread", lambda: run("in_thread"), 2)
    site.measure("embedded: a run in a subprocess", lambda: run("in_child"), 3)
    site.stop()


def in_django(site):
    place = site.scratch / f"django-{site.size}"
    place.mkdir()
    site.call([site.python, "-m", "django", "startproject", "shop", "."], place)
    (place / "orders").mkdir()
    (place / "orders/__init__.py").touch()

    def manage(name, *words, rounds=2):
        site.program(f"django: {name}", [site.python, "manage.py", *words], rounds, place)

    site.call([site.python, "manage.py", "migrate"], place)
    manage("check, without Everbell", "check")
    manage("migrate, without Everbell", "migrate")
    manage("showmigrations, without Everbell", "showmigrations")
    with open(place / "shop/settings.py", "a") as settings:
        settings.write('INSTALLED_APPS += ["orders", "everbell.django"]\n')
    head = "from everbell.django import scheduled\n\n"
    (place / "orders/schedules.py").write_text(head + functions_of(site.count, "scheduled"))
    manage("first migrate", "migrate", rounds=1)
    manage("later migrate", "migrate")
    manage("check", "check")
    manage("showmigrations", "showmigrations")
    manage("scheduled_jobs list", "scheduled_jobs", "list")
    if not site.wants("django: /admin/"):
        return
    _, memory, code, text = site.call([site.python, "manage.py", "shell", "-c", ADMIN], place)
    if code:
        print(text[-800:], file=sys.stderr)
    for url, cpu in re.findall(r"^page (\S+) (\S+)$", text, re.MULTILINE):
        site.record(f"django: {url}", {"total": round(float(cpu) * 1000), "sql": "", "mb": memory})


def on_postgres(site):
    """Move the installation to a PostgreSQL that is 2 ms away, and count round trips as "sql"."""
    site.build()  # earlier parts have added jobs
    server = PostgresServer()
    with contextlib.closing(server), distant(server.url(server.new_database()), 0) as database:
        site.setup("migrate", "--to", database.url)
        database.set_delay(DELAY_MS)
        site.database = database
        site.start("postgres: start")
        for line in (*READING, *CHANGING):
            argv = [site.everbell, *line.split()]
            site.program(
                f"postgres: {line}", argv, 1, site.scratch / "elsewhere", site.client_env()
            )
        site.stop()


MANY = """
from everbell.client import Client, CommandAction, JobIn
with Client(timeout=600) as client:
    for first in range(0, 20_000, 1000):
        client.jobs.create([JobIn(name=f"many-{it}", schedule=f"{it % 60} {it % 24} 1 1 *",
            action=CommandAction(argv=["echo", str(it)])) for it in range(first, first + 1000)])
"""
UNUSUAL = (
    "job create long -- seq 3000000",
    "job run long --wait",
    "job logs long",
    "why long",
    "run list --job long --grep 2999999",
    "job create flaky --retries 30 --retry-delay 0s --then long:success -- false",
    "job run flaky --wait",
    "why flaky",
    "job list",
    "job get many-7",
    "job next",
    "status",
    "failed list",
    "report",
)


def with_unusual_inputs(site):
    """Add 20,000 jobs, a very long output and many retries. An open tab reloads these pages."""
    site.start("unusual: start")
    env = site.client_env()
    site.program("unusual: create 20,000 jobs", [site.python, "-c", MANY], 1, env=env)
    site.wait_until_quiet()
    for line in UNUSUAL:
        argv = [site.everbell, *line.split()]
        site.program(f"unusual: {line}", argv, 1, site.scratch / "elsewhere", env)
    browser = signed_in(site)
    for path in ("", "jobs", "runs", "next", "failed", "report", "nodes", "alerts"):
        site.request(
            f"unusual: /ui/{path}, first visit", browser, f"{URL}/ui/{path}", is_first=True
        )
        site.request(f"unusual: /ui/{path}", browser, f"{URL}/ui/{path}")
    site.stop()


def signed_in(site):
    key = site.key()
    browser = urllib.request.build_opener(
        urllib.request.HTTPCookieProcessor(http.cookiejar.CookieJar())
    )
    form = browser.open(f"{URL}/ui/sign-in").read().decode()
    fields = {"csrf": re.search(r'name="csrf" value="(\w+)"', form)[1]}
    fields |= {"key": key["api_key"], "secret": key["api_secret"]}
    browser.open(f"{URL}/ui/sign-in", urllib.parse.urlencode(fields).encode()).close()
    return browser
