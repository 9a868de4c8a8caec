"""The metrics and traces of a real node, as Prometheus and an OpenTelemetry collector get them.

`until(condition, seconds, what)` waits for a true value and returns it, or fails.
"""

import base64
import contextlib
import gzip
import json
import re
import subprocess
import threading
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import NamedTuple

import pytest
from prometheus_client.parser import text_string_to_metric_families

from support.processes.free_ports import free_port
from support.processes.nodes import NodeProcess, until

pytestmark = pytest.mark.timeout(240)
Make = Callable[..., NodeProcess]
RULES = Path(__file__).parents[3] / "deploy" / "prometheus-rules.yml"


class Scrape(NamedTuple):
    status: int
    body: str
    content_type: str


def scrape(node: NodeProcess, headers: dict[str, str]) -> Scrape:
    request = urllib.request.Request(f"http://127.0.0.1:{node.port}/metrics", headers=headers)
    try:
        with urllib.request.urlopen(request, timeout=10) as answer:
            return Scrape(answer.status, answer.read().decode(), answer.headers["content-type"])
    except urllib.error.HTTPError as error:
        with error:
            return Scrape(error.code, error.read().decode(), error.headers["content-type"])


def metric_reader(body: str) -> Callable[..., float]:
    """Return a function that looks up a scraped value by its name and all of its labels."""
    values = {
        (sample.name, frozenset(sample.labels.items())): sample.value
        for family in text_string_to_metric_families(body)
        for sample in family.samples
    }
    return lambda name, /, **labels: values[name, frozenset(labels.items())]


def start_with(node: NodeProcess, **telemetry: object) -> NodeProcess:
    """Start the node with these settings in the section `telemetry`."""
    with (node.directory / "everbell.toml").open("a") as file:
        file.write("\n[telemetry]\n")
        file.writelines(f"{name} = {json.dumps(value)}\n" for name, value in telemetry.items())
    node.start()
    return node


def add_job_for_every_second(node: NodeProcess, name: str, **fields: object) -> None:
    node.make("/api/v1/jobs", {"name": name, "schedule": "@every 1s", **fields})


def test_only_a_scraper_with_a_key_for_all_projects_reads_what_the_node_did(new_node: Make) -> None:
    # Two jobs succeed every second: the command `tick`, and `hook`, which calls the node itself.
    node = start_with(new_node(), metrics=True, job_metrics=True)
    node.make("/api/v1/projects", {"name": "ops"})
    command = {"kind": "command", "argv": ["true"]}
    callback = {"kind": "http", "url": f"http://127.0.0.1:{node.port}/healthz", "method": "GET"}
    add_job_for_every_second(node, "tick", project="ops", action=command)
    add_job_for_every_second(node, "hook", action=callback)
    until(lambda: len(node.runs("&state=succeeded")) >= 4, 20, "some runs ended")

    # The scraper logs in with basic authentication.
    login = ":".join((node.headers["x-api-key"], node.headers["x-secret-key"]))
    scraped = scrape(node, {"authorization": "Basic " + base64.b64encode(login.encode()).decode()})
    assert scraped.status == 200
    assert scraped.content_type.startswith("text/plain; version=")
    metric = metric_reader(scraped.body)

    # The runs are counted. States that no run has had are there too, with 0.
    assert metric("everbell_runs_total", state="succeeded", trigger="schedule") >= 2
    assert metric("everbell_job_runs_total", job="tick", project="ops", state="succeeded") >= 1
    assert metric("everbell_runs_total", state="missed", trigger="schedule") == 0
    assert metric("everbell_job_runs_total", job="tick", project="ops", state="failed") == 0
    assert metric("everbell_jobs_need_attention") == 0
    assert metric("everbell_callbacks_total", answer="2xx", destination="loopback") >= 1

    # The node measures itself, and has counted the two requests that added the jobs.
    assert metric("everbell_lateness_seconds_count") >= 2
    assert metric("everbell_store_seconds_count", verb="decide") >= 1
    assert metric("everbell_loop_lag_seconds_count") >= 1
    assert 0 <= metric("everbell_lease_age_seconds") < 6
    assert metric("everbell_api_requests_total", method="POST", route="/jobs", status="201") == 2

    # A scraper without a key is refused, with a hint.
    anonymous = scrape(node, {})
    assert anonymous.status == 401
    assert json.loads(anonymous.body)["hint"]

    # A key that is bound to one project is refused too.
    printed = node.cli("credential", "create", "--project", "ops", "--scope", "read", "--json")
    bound = json.loads(printed)["data"]
    bound_headers = {"x-api-key": bound["api_key"], "x-secret-key": bound["api_secret"]}
    assert scrape(node, bound_headers).status == 403
    assert node.stop() == 0


@contextlib.contextmanager
def prometheus_scraping(node: NodeProcess, directory: Path) -> Iterator[int]:
    """Run Prometheus with the shipped rules, and yield its port."""
    port = free_port()
    scraped = {"job_name": "everbell", "static_configs": [{"targets": [f"127.0.0.1:{node.port}"]}]}
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(RULES)],
        "scrape_configs": [scraped],
    }
    (directory / "prometheus.yml").write_text(json.dumps(config))
    words = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb"]
    with subprocess.Popen(
        [*words, f"--web.listen-address=127.0.0.1:{port}"], cwd=directory, stderr=subprocess.DEVNULL
    ) as server:
        try:
            yield port
        finally:
            server.kill()


def query(port: int, promql: str) -> list[dict[str, str]]:
    """Return the labels of each matching series, or nothing while Prometheus is starting."""
    url = f"http://127.0.0.1:{port}/api/v1/query?query={urllib.parse.quote(promql)}"
    try:
        with urllib.request.urlopen(url, timeout=10) as answer:
            return [series["metric"] for series in json.load(answer)["data"]["result"]]
    except urllib.error.HTTPError as error:
        error.close()
    except OSError:
        pass
    return []


def test_the_shipped_rules_find_a_failing_job_in_what_prometheus_scrapes(
    new_node: Make, tmp_path: Path
) -> None:
    node = start_with(new_node(), metrics=True, metrics_login=False, job_metrics=True)
    add_job_for_every_second(node, "true", action={"kind": "command", "argv": ["true"]})
    add_job_for_every_second(node, "false", action={"kind": "command", "argv": ["false"]})

    with prometheus_scraping(node, tmp_path) as port:
        # Only the failing job has an alert. Prometheus renames our label `job` to `exported_job`.
        alerts = 'ALERTS{alertname="EverbellJobNeedsAttention"}'
        [alert] = until(lambda: query(port, alerts), 90, "the alert")
        assert alert["exported_job"] == "false"

        # Only the other job has a recent success.
        recent_successes = "time() - everbell_job_last_success_timestamp_seconds < 120"
        [success] = until(lambda: query(port, recent_successes), 60, "the last success")
        assert success["exported_job"] == "true"

        # The node exports every metric that the rules use.
        used_names = set(re.findall(r"everbell_\w+", RULES.read_text()))
        exported_names = {labels["__name__"] for labels in query(port, '{job="everbell"}')}
        assert used_names <= exported_names


@pytest.mark.requires("promtool")
def test_the_shipped_rules_fire_when_they_should() -> None:
    cases = Path(__file__).with_name("prometheus-rules-cases.yml")

    done = subprocess.run(
        ["promtool", "test", "rules", cases], capture_output=True, text=True, check=False
    )

    assert done.returncode == 0, done.stdout + done.stderr


def test_metrics_are_off_by_default(new_node: Make) -> None:
    node = new_node()
    node.start()

    assert scrape(node, node.headers).status == 404


def test_metrics_need_no_key_if_their_login_is_off(new_node: Make) -> None:
    node = start_with(new_node(), metrics=True, metrics_login=False)

    assert scrape(node, {}).status == 200


@contextlib.contextmanager
def trace_collector() -> Iterator[tuple[str, list[str]]]:
    """Run an OpenTelemetry collector. Yield its URL, and the list that gets the spans' names."""
    from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

    span_names: list[str] = []

    class Collector(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            raw = self.rfile.read(int(self.headers["content-length"]))
            if self.headers.get("content-encoding") == "gzip":
                raw = gzip.decompress(raw)
            sent = ExportTraceServiceRequest.FromString(raw)
            span_names.extend(
                span.name
                for resource in sent.resource_spans
                for scope in resource.scope_spans
                for span in scope.spans
            )
            self.send_response(200)
            self.end_headers()

        def log_message(self, *args: object) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), Collector) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/v1/traces", span_names
        server.shutdown()


def test_a_run_sends_one_span_and_passes_its_trace_to_the_command(new_node: Make) -> None:
    w3c_traceparent_version = "00-"  # the whole value is 00-TRACE_ID-SPAN_ID-FLAGS
    action = {"kind": "command", "argv": ["sh", "-c", "echo $TRACEPARENT"]}

    with trace_collector() as (url, span_names):
        node = start_with(new_node(), traces=True, traces_endpoint=url)
        job = node.make("/api/v1/jobs", {"name": "traced", "action": action})
        run = node.make(f"/api/v1/jobs/{job['id']}/runs", {})
        path = f"/api/v1/runs/{run['id']}"
        until(lambda: node.call("GET", path)[1]["data"]["state"] == "succeeded", 20, "it ran")
        _, printed = node.call("GET", f"{path}/output")
        assert node.stop() == 0

    assert span_names == ["run traced"]
    assert str(printed).startswith(w3c_traceparent_version)
