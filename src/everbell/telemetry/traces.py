"""A span for each attempt of a run, by OpenTelemetry (the extra ``everbell[otel]``)."""

import importlib.util
import os
import threading

lazy from opentelemetry import context, trace
lazy from opentelemetry.sdk.trace.export import SpanExporter
lazy from opentelemetry.trace import Span, StatusCode

from everbell.config.extras import extra_hint
from everbell.config.schema import Telemetry
from everbell.domain.errors import ConfigError
from everbell.domain.job import Job
from everbell.domain.projects.project import Project
from everbell.domain.run import Run
from everbell.domain.times import US, iso
from everbell.ports.observer import Trace
lazy from everbell.core.requests_trust import TlsSession

NS = 1000
CLOSE_S = 5.0
"""How long a shutdown waits for the collector; the service manager may kill a slower node."""
_GOOD = frozenset({"succeeded", "skipped"})
_OWN_AUTHORITY = ("OTEL_EXPORTER_OTLP_CERTIFICATE", "OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE")
"""With these variables, a user gives the exporter the only authority to trust."""
_OWN_SESSION = (
    "OTEL_PYTHON_EXPORTER_OTLP_HTTP_CREDENTIAL_PROVIDER",
    "OTEL_PYTHON_EXPORTER_OTLP_HTTP_TRACES_CREDENTIAL_PROVIDER",
)
"""With these variables, a user gives the exporter a session."""


class Traces:
    """Implements ``ports.observer.Tracer``. Targets receive the span as their parent.

    ``exporter`` None = OTLP over HTTP to the configured endpoint. Raises ConfigError if
    OpenTelemetry is not installed.
    """

    def __init__(
        self,
        settings: Telemetry,
        *,
        node: str,
        version: str,
        exporter: SpanExporter | None = None,
    ) -> None:
        try:  # a lazy import would fail only later
            from opentelemetry.sdk.resources import OTELResourceDetector, Resource  # noqa: PLC0415
            from opentelemetry.sdk.trace import TracerProvider  # noqa: PLC0415
            from opentelemetry.sdk.trace.export import BatchSpanProcessor  # noqa: PLC0415
            from opentelemetry.sdk.trace.sampling import (  # noqa: PLC0415
                ParentBased,
                TraceIdRatioBased,
            )
        except ImportError as error:
            raise _missing(error) from error
        from_environment = OTELResourceDetector().detect().attributes
        attributes = {
            "service.name": from_environment.get("service.name", "everbell"),
            "service.version": version,
            "service.instance.id": node,
        }
        self._provider = TracerProvider(
            resource=Resource.create(attributes),
            sampler=ParentBased(TraceIdRatioBased(settings.traces_sample)),
            shutdown_on_exit=False,
        )
        processor = BatchSpanProcessor(exporter or _otlp(settings))
        self._provider.add_span_processor(processor)
        self._tracer = self._provider.get_tracer("everbell", version)

    def begin(self, run: Run, job: Job, project: Project, at_us: int) -> Trace:
        """See Tracer. For functions in this process it is the current span."""
        span = self._tracer.start_span(
            f"run {job.name}",
            context=context.Context(),
            start_time=at_us * NS,
            attributes={
                "everbell.run.id": run.id,
                "everbell.run.slot": iso(run.key.slot_us),
                "everbell.run.lateness_s": max(at_us - run.due_us, 0) / US,
                "everbell.run.attempt": run.attempt,
                "everbell.run.trigger": run.trigger,
                "everbell.run.token": run.token,
                "everbell.job.id": job.id,
                "everbell.job.name": job.name,
                "everbell.project.name": project.name,
            },
        )
        # The context ends with the attempt's task, so nothing has to be restored.
        context.attach(trace.set_span_in_context(span))
        return _Attempt(span)

    def close(self) -> None:
        """Send the remaining spans, for at most ``CLOSE_S`` seconds."""
        # The library ignores the timeout of ``force_flush``, and ``shutdown`` takes none.
        sender = threading.Thread(target=self._provider.shutdown, name="last spans", daemon=True)
        sender.start()
        sender.join(CLOSE_S)


class _Attempt:
    def __init__(self, span: Span) -> None:
        self._span = span
        context = span.get_span_context()
        self.traceparent = (
            f"00-{context.trace_id:032x}-{context.span_id:016x}-{int(context.trace_flags):02x}"
        )

    def end(self, state: str, error: str, at_us: int) -> None:
        """See Trace."""
        self._span.set_attribute("everbell.run.state", state)
        if state in _GOOD:
            self._span.set_status(StatusCode.OK)
        else:
            self._span.set_status(StatusCode.ERROR, error or state)
        self._span.end(at_us * NS)


def _otlp(settings: Telemetry) -> SpanExporter:
    try:  # a lazy import would fail only later
        from opentelemetry.exporter.otlp.proto.http.trace_exporter import (  # noqa: PLC0415
            OTLPSpanExporter,
        )
    except ImportError as error:
        raise _missing(error) from error
    endpoint = settings.traces_endpoint or None
    has_own_session = any(os.environ.get(name) for name in _OWN_SESSION)
    # requests is the exporter's dependency, not ours, and a later version may do without it.
    if has_own_session or importlib.util.find_spec("requests") is None:
        return OTLPSpanExporter(endpoint=endpoint)

    has_own_authority = any(os.environ.get(name) for name in _OWN_AUTHORITY)
    session = TlsSession(trusts_system=not has_own_authority)
    return OTLPSpanExporter(endpoint=endpoint, session=session)


def _missing(error: ImportError) -> ConfigError:
    message = f"telemetry.traces needs OpenTelemetry: {error}"
    return ConfigError(message, hint=f"{extra_hint('otel')}, or set telemetry.traces = false")
