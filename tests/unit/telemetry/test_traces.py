import contextvars
import sys
import threading
from unittest.mock import Mock

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from everbell.config.schema import Execution, Telemetry
from everbell.domain.errors import ConfigError
from everbell.domain.jobs.actions import CommandAction, HttpAction
from everbell.domain.jobs.policies import Retry
from everbell.domain.run import Outcome
from everbell.executors.http import callback
from everbell.executors.process.environment import environment
from everbell.telemetry.traces import Traces
from support.contracts.executor_contract import assignment
from support.servers.private_https import private_https
from support.virtual.engine_bench import (
    BASE_US,
    Bench,
    FakeExecutor,
    FakeStore,
    make_job,
    make_run,
    passes,
    virtually,
)


class Listening(FakeExecutor):
    """Keeps the trace context that it received, and its current span."""

    async def run(self, work, cancel, sink):
        self.traceparent = work.traceparent
        self.current = trace.get_current_span().get_span_context()
        return await super().run(work, cancel, sink)


def traced(executor, *, job=None, sample=1.0, cancel=False):
    exporter = InMemorySpanExporter()
    traces = Traces(Telemetry(traces_sample=sample), node="n", version="1", exporter=exporter)

    async def story():
        bench = Bench(FakeStore(job or make_job()), executor, tracer=traces)
        bench.start([make_run(attempt=2, due_us=BASE_US - 250_000)])
        await passes(0.5)
        if cancel:
            bench.run_loop.abandon()
        await passes(5)

    virtually(story())
    traces.close()
    return exporter.get_finished_spans()


def test_an_attempt_is_a_span_with_slot_lateness_and_attempt():
    executor = Listening()
    [span] = traced(executor)
    attributes = span.attributes
    assert span.name == "run j1"
    assert attributes["everbell.run.id"] == f"1-{BASE_US}"
    assert attributes["everbell.run.slot"] == "2027-01-15T08:00:00Z"
    assert attributes["everbell.run.lateness_s"] == pytest.approx(0.25, abs=0.05)
    assert attributes["everbell.run.attempt"] == 2
    assert attributes["everbell.run.state"] == "succeeded"
    assert span.status.is_ok
    assert (span.end_time - span.start_time) / 1e9 == pytest.approx(1.0, abs=0.1)
    assert span.resource.attributes["service.name"] == "everbell"


def test_the_target_continues_the_trace():
    executor = Listening()
    [span] = traced(executor)
    known = span.context
    assert executor.traceparent.startswith(f"00-{known.trace_id:032x}-{known.span_id:016x}-")
    assert int(executor.traceparent[-2:], 16) & 1, "sampled"
    assert executor.current.span_id == known.span_id


def test_a_failure_that_is_tried_again_is_an_error():
    failed = FakeExecutor(outcome=Outcome(state="failed", error="exit 3"))
    spans = traced(failed, job=make_job(retry=Retry(max=1)))
    assert not spans[0].status.is_ok
    assert spans[0].status.description == "exit 3"


def test_what_is_given_up_ends_too():
    [span] = traced(FakeExecutor(lasts_s=60), cancel=True)
    assert span.attributes["everbell.run.state"] == "fenced"


def test_an_unsampled_trace_is_passed_on_as_unsampled():
    executor = Listening()
    assert traced(executor, sample=0.0) == ()
    assert not int(executor.traceparent[-2:], 16) & 1


def test_callbacks_and_commands_receive_the_trace_context():
    traceparent = "00-" + "a" * 32 + "-" + "b" * 16 + "-01"
    import msgspec

    http = assignment(HttpAction(url="http://x/"))
    with_trace = msgspec.structs.replace(http, traceparent=traceparent)
    own = {"Traceparent": "own", "x-a": "b"}
    assert callback.headers_of(http, own, b"", 0)["Traceparent"] == "own"
    headers = callback.headers_of(with_trace, own, b"", 0)
    assert headers["traceparent"] == traceparent
    assert "Traceparent" not in headers
    command = CommandAction(argv=("x",))
    work = msgspec.structs.replace(assignment(command), traceparent=traceparent)
    assert environment(Execution(), command, None, work)["TRACEPARENT"] == traceparent
    assert "TRACEPARENT" not in environment(Execution(), command, None, assignment(command))


def test_without_opentelemetry_the_setting_is_refused(monkeypatch):
    monkeypatch.setitem(sys.modules, "opentelemetry.sdk.trace", None)
    with pytest.raises(ConfigError) as caught:
        Traces(Telemetry(), node="n", version="1", exporter=InMemorySpanExporter())
    assert "'opentelemetry-sdk" in caught.value.hint


@pytest.mark.parametrize(
    ("variable", "value", "name"),
    [
        ("OTEL_SERVICE_NAME", "cron", "cron"),
        ("OTEL_RESOURCE_ATTRIBUTES", "service.name=cron", "cron"),
        ("OTEL_RESOURCE_ATTRIBUTES", "team=ops", "everbell"),
    ],
)
def test_the_environment_can_name_the_service(monkeypatch, variable, value, name):
    monkeypatch.setenv(variable, value)
    [span] = traced(Listening())
    assert span.resource.attributes["service.name"] == name


def test_a_collector_that_hangs_does_not_hold_up_a_shutdown(monkeypatch):
    is_closed = threading.Event()

    class Hanging(InMemorySpanExporter):
        def export(self, spans):
            is_closed.wait(20)
            return super().export(spans)

    monkeypatch.setattr("everbell.telemetry.traces.CLOSE_S", 0.01)
    exporter = Hanging()
    traces = Traces(Telemetry(), node="n", version="1", exporter=exporter)
    traces._tracer.start_span("run").end()
    traces.close()
    sent = exporter.get_finished_spans()
    is_closed.set()
    assert not sent


@pytest.mark.parametrize(("own_authority", "arrived"), [("ca.pem", 1), ("other.pem", 0)])
def test_the_exporters_own_authority_is_the_only_one(tmp_path, monkeypatch, own_authority, arrived):
    monkeypatch.delenv("REQUESTS_CA_BUNDLE", raising=False)
    monkeypatch.delenv("CURL_CA_BUNDLE", raising=False)
    monkeypatch.setenv("no_proxy", "localhost")
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "1")
    with private_https(tmp_path / "collector") as collector:
        monkeypatch.setenv("SSL_CERT_FILE", str(collector.ca))
        authority = collector.ca.with_name(own_authority)
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_CERTIFICATE", str(authority))
        settings = Telemetry(traces_endpoint=f"https://{collector.address}/v1/traces")
        traces = Traces(settings, node="n", version="1")

        attempt = contextvars.copy_context().run(traces.begin, make_run(), make_job(), Mock(), 1)
        attempt.end("succeeded", "", 2)
        traces.close()

    assert len(collector.received) == arrived
