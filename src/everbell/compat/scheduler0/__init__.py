"""Scheduler0: keys of its `config.yml`, and the job fields that its clients send."""

from collections.abc import Iterable
from typing import Any, Literal

from everbell.compat.names import JobField, Setting
from everbell.domain.fields import MAX_URL
from everbell.domain.jobs.actions import HttpAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.rights.levels import Scope
from everbell.domain.run import Run

CONFIG_FILE = "config.yml"
PATHS = {"/healthz": ("/healthcheck",)}

_RETRY = Setting(note="has no effect: a node keeps trying until it reaches the others")
_LOGS = Setting(note="has no effect: every node can read the output of all runs")


def _members(replicas: Any) -> list[str]:
    """Return the Raft addresses of all nodes. One node alone needs no cluster."""
    if not isinstance(replicas, list) or len(replicas) < 2:
        return []
    return [
        str(replica.get("RaftAddress", "")) if isinstance(replica, dict) else ""
        for replica in replicas
    ]


SETTINGS = {
    "LogLevel": Setting(("log.level",)),
    "Protocol": Setting(("server.protocol",)),
    "Host": Setting(("server.host",)),
    "Port": Setting(("server.port",)),
    "MaxMemory": Setting(("node.max_memory",)),
    "MaxCPU": Setting(note="has no effect: set node.max_cpu to stop taking runs on a busy machine"),
    "NodeId": Setting(("node.name",), read=lambda number: f"node-{number}"),
    "JobExecutionTimeout": Setting(("execution.http_timeout", "execution.process_timeout")),
    "JobExecutionRetryDelay": Setting(("execution.retry_delay",)),
    "JobExecutionRetryMax": Setting(("execution.retry_max",)),
    "MaxWorkers": Setting(
        ("engine.max_workers",),
        note="doesn't limit callbacks: for that, set callbacks.max_connections to the same number",
    ),
    "MaxQueue": Setting(("engine.max_queue",)),
    "HTTPExecutorPayloadMaxSizeMb": Setting(("callbacks.payload_max_mb",)),
    "Bootstrap": Setting(note="has no effect: the nodes form the cluster together"),
    "RaftAddress": Setting(("cluster.address",)),
    "RaftTransportMaxPool": Setting(note="has no effect: rqlite chooses the number"),
    "RaftTransportTimeout": Setting(("cluster.connect_timeout",)),
    "RaftApplyTimeout": Setting(("cluster.apply_timeout",)),
    "RaftSnapshotInterval": Setting(("cluster.snapshot_interval",)),
    "RaftSnapshotThreshold": Setting(("cluster.snapshot_threshold",)),
    "PeerConnectRetryMax": _RETRY,
    "PeerConnectRetryDelay": _RETRY,
    "PeerAuthRequestTimeoutMs": Setting(
        note="has no effect: nodes sign in while they connect, within cluster.connect_timeout"
    ),
    "ExecutionLogFetchFanIn": _LOGS,
    "ExecutionLogFetchIntervalSeconds": _LOGS,
    "Replicas": Setting(("cluster.members",), read=_members),
}


def _http_action(url: Any) -> dict[str, Any]:
    if not isinstance(url, str):
        raise ValueError("must be a string: the URL to call")  # noqa: TRY004
    return {"kind": "http", "url": url}


def _is_active(status: Any) -> bool:
    if status not in ("active", "inactive"):
        raise ValueError("must be 'active' or 'inactive'")
    return bool(status == "active")


JOB_FIELDS = {
    "spec": JobField("schedule"),
    "callback_url": JobField(
        "action", _http_action, {"type": "string", "format": "uri", "maxLength": MAX_URL}
    ),
    "project_uuid": JobField("project"),
    "projectId": JobField("project"),
    "startDate": JobField("start_at"),
    "endDate": JobField("end_at"),
    "retryMax": JobField("retry/max", schema={"type": "integer", "minimum": 0, "maximum": 100}),
    "status": JobField("enabled", _is_active, {"enum": ["active", "inactive"]}),
    "timezoneOffset": JobField("", note="the time zone's rules give the offset"),
}


def shown_fields(definition: Definition) -> dict[str, Any]:
    """Return the fields under which Scheduler0's clients read a job."""
    action = definition.action
    url = {"callback_url": action.url} if isinstance(action, HttpAction) else {}
    return {"spec": definition.schedule, **url}


AnyScope = Literal[Scope, "execute"]
"""A scope under either name: ``execute`` is ``run``."""


def own_scopes(scopes: Iterable[AnyScope]) -> frozenset[Scope]:
    """Return scopes with Everbell's own names."""
    return frozenset("run" if scope == "execute" else scope for scope in scopes)


def webhook_item(run: Run, data: Any) -> dict[str, Any]:
    """Return a run as an element of the list that Scheduler0 sends to webhooks."""
    return {
        "id": run.key.job_id,
        "projectId": run.project_id,
        "executionId": run.id,
        "data": "" if data is None else data,
    }
