"""Readers of the interfaces for programs: the API, the Python client, `--json` and the metrics."""

import json
from types import SimpleNamespace

import msgspec
from prometheus_client.parser import text_string_to_metric_families

from everbell.bootstrap.node_api import _job_reading
from everbell.telemetry.metrics import Exposition, Metrics, Reading
from support.answers.reading import reader, running_job
from support.answers.situations import SITUATIONS
from support.answers.week import written


def answers_in(status):
    """Return the answers in the JSON of a job's status."""
    return {
        "state": status["state"],
        "is_ok": not status["needs_attention"],
        "failures": status["failures"],
        "last_start": written(status["last_at"]),
        "next_at": written(status["next_at"]),
        "next_kind": status["next_kind"],
        "obstacle": status["obstacle"],
        "is_held": status["is_held"],
        "is_output_older": status["is_output_older"],
        "worst_copy": status["copy"].partition("@")[2],
    }


@reader("GET /jobs")
def api_list(installation):
    for job in installation.server.api("GET", "/jobs?include=status&limit=100").data:
        yield job["name"], answers_in(job["status"])


@reader("Python client")
def client(installation):
    for name in SITUATIONS:
        job = installation.client.jobs.get(name, include=["status"])
        yield name, answers_in(msgspec.to_builtins(job.status))


@reader("job list --json")
def job_list_as_json(installation):
    """This has only the fields of earlier releases, for which a waiting retry hasn't begun."""
    jobs = json.loads(installation.command("job", "list", "--json"))["data"]
    failing = json.loads(installation.command("job", "list", "--failing", "--json"))["data"]
    by_name = {job["name"]: job for job in jobs}
    failing_names = {job["name"] for job in failing}
    for name, situation in SITUATIONS.items():
        job = by_name[running_job(name)]
        answers = {
            "schedule": job["override"] or job["schedule"],
            "is_listed_as_failing": job["name"] in failing_names,
        }
        if not situation.truth.retry_at:
            answers["last_start"] = written(job["last_run"])
        yield name, answers


@reader("why --json")
def why_as_json(installation):
    for name in SITUATIONS:
        why = json.loads(installation.command("why", name, "--json"))["data"]
        yield name, answers_in(why["status"])


@reader("status --json")
def status_as_json(installation):
    status = json.loads(installation.command("status", "--json"))["data"]
    problems = {problem["job"]: problem["code"] for problem in status["attention"]}
    listed = {job["name"]: job for job in (*status["failing"], *status["parked"])}
    for name in SITUATIONS:
        answers = answers_in(listed[name]["status"]) if name in listed else {}
        yield name, answers | {"problem": problems.get(running_job(name), "")}


@reader("metrics")
def metrics(installation):
    samples = [sample for family in _scrape(installation) for sample in family.samples]
    causes = {}
    failures = {}
    for sample in samples:
        if sample.name == "everbell_job_attention_seconds":
            causes[sample.labels["job"]] = sample.labels["cause"]
        if sample.name == "everbell_job_failures":
            failures[sample.labels["job"]] = sample.value
    for name in SITUATIONS:
        job = running_job(name)
        answers = {"problem": causes.get(job, "")}
        if SITUATIONS[name].truth.state != "disabled":  # its failures need no attention
            answers["failures"] = failures.get(job, 0)
        yield name, answers


def _scrape(installation):
    """Return what `/metrics` has on an idle node, which is only a stand-in here."""
    services = installation.server.services
    engine = SimpleNamespace(
        node_id="main",
        dependencies=services,
        catalog=SimpleNamespace(project=services.store.get_project),
    )
    counters = Metrics()
    jobs = installation.server.run(_job_reading(engine, services, counters))
    idle = Reading(
        live=0,
        waiting=0,
        timed=0,
        ending=0,
        workers=1,
        lease_age_s=0,
        lease_s=6,
        healthy={},
        throttled=False,
        breakers=[],
    )
    body, _ = Exposition(counters, lambda: idle, "1").text("text/plain", jobs)
    return text_string_to_metric_families(body.decode())
