"""Every operation of the API: its method, its URL, and whether it can be repeated.

``tests/integration/client`` compares this table and the methods of both clients with
``docs/reference/openapi.json``: a new operation needs a row here, and a method.
"""

from __future__ import annotations

from typing import NamedTuple


class Operation(NamedTuple):
    """A row: ``keyed`` accepts an Idempotency-Key; ``again`` can be repeated safely."""

    method: str
    path: str
    keyed: bool = False
    again: bool = False


OPERATIONS = {
    "projects_create": Operation("POST", "/projects", keyed=True),
    "projects_list": Operation("GET", "/projects"),
    "projects_get": Operation("GET", "/projects/{id}"),
    "projects_replace": Operation("PUT", "/projects/{id}"),
    "projects_change": Operation("PATCH", "/projects/{id}", again=True),
    "projects_secret": Operation("GET", "/projects/{id}/signing-secret"),
    "projects_rotate_secret": Operation("POST", "/projects/{id}/signing-secret/rotate"),
    "projects_delete": Operation("DELETE", "/projects/{id}"),
    "credentials_create": Operation("POST", "/credentials"),
    "credentials_list": Operation("GET", "/credentials"),
    "credentials_get": Operation("GET", "/credentials/{id}"),
    "credentials_change": Operation("PATCH", "/credentials/{id}", again=True),
    "credentials_revoke": Operation("DELETE", "/credentials/{id}"),
    "credentials_rotate": Operation("POST", "/credentials/{id}/rotate"),
    "sessions_link": Operation("POST", "/sign-in-links"),
    "sessions_list": Operation("GET", "/sessions"),
    "sessions_revoke": Operation("DELETE", "/sessions/{id}"),
    "people_invite": Operation("POST", "/people"),
    "people_list": Operation("GET", "/people"),
    "people_change": Operation("PATCH", "/people/{id}", again=True),
    "people_reset": Operation("POST", "/people/{id}/reset"),
    "people_remove": Operation("DELETE", "/people/{id}"),
    "jobs_create": Operation("POST", "/jobs", keyed=True),
    "jobs_apply": Operation("POST", "/apply", again=True),
    "jobs_list": Operation("GET", "/jobs"),
    "jobs_get": Operation("GET", "/jobs/{id}"),
    "jobs_replace": Operation("PUT", "/jobs/{id}"),
    "jobs_change": Operation("PATCH", "/jobs/{id}", again=True),
    "jobs_delete": Operation("DELETE", "/jobs/{id}"),
    "jobs_enable": Operation("POST", "/jobs/{id}/enable", again=True),
    "jobs_disable": Operation("POST", "/jobs/{id}/disable", again=True),
    "jobs_resolve": Operation("POST", "/jobs/{id}/resolve", again=True),
    "jobs_skip_next": Operation("POST", "/jobs/{id}/skip-next"),
    "jobs_run_instead": Operation("POST", "/jobs/{id}/run-instead"),
    "jobs_hold": Operation("POST", "/jobs/{id}/hold"),
    "jobs_next": Operation("GET", "/jobs/{id}/next"),
    "jobs_why": Operation("GET", "/jobs/{id}/why"),
    "jobs_backfill": Operation("POST", "/jobs/{id}/backfill"),
    "jobs_run": Operation("POST", "/jobs/{id}/runs", keyed=True),
    "runs_list": Operation("GET", "/runs"),
    "runs_get": Operation("GET", "/runs/{id}"),
    "runs_output": Operation("GET", "/runs/{id}/output"),
    "runs_cancel": Operation("POST", "/runs/{id}/cancel", again=True),
    "runs_retry": Operation("POST", "/runs/{id}/retry"),
    "failed_list": Operation("GET", "/failed-work"),
    "failed_count": Operation("GET", "/failed-work/count"),
    "failed_retry": Operation("POST", "/failed-work/retry", again=True),
    "failed_dismiss": Operation("POST", "/failed-work/dismiss", again=True),
    "failed_scan": Operation("POST", "/failed-work/scan", again=True),
    "verify": Operation("GET", "/verify"),
    "holds_create": Operation("POST", "/holds"),
    "holds_list": Operation("GET", "/holds"),
    "holds_release": Operation("POST", "/holds/{id}/release"),
    "limits_list": Operation("GET", "/limits"),
    "limits_get": Operation("GET", "/limits/{id}"),
    "limits_set": Operation("PUT", "/limits/{id}"),
    "limits_delete": Operation("DELETE", "/limits/{id}"),
    "secrets_list": Operation("GET", "/secrets"),
    "secrets_get": Operation("GET", "/secrets/{id}"),
    "secrets_set": Operation("PUT", "/secrets/{id}"),
    "secrets_rotate": Operation("POST", "/secrets/{id}/rotate", again=True),
    "secrets_delete": Operation("DELETE", "/secrets/{id}"),
    "simulate": Operation("GET", "/simulate"),
    "schedules_preview": Operation("POST", "/schedules/preview", again=True),
    "nodes_list": Operation("GET", "/nodes"),
    "nodes_drain": Operation("POST", "/nodes/{id}/drain", again=True),
    "nodes_resume": Operation("POST", "/nodes/{id}/resume", again=True),
    "nodes_remove": Operation("DELETE", "/nodes/{id}"),
    "agents_add": Operation("POST", "/agents"),
    "agents_list": Operation("GET", "/agents"),
    "agents_remove": Operation("DELETE", "/agents/{id}"),
    "cluster_get": Operation("GET", "/cluster"),
    "status_get": Operation("GET", "/status"),
    "doctor": Operation("GET", "/doctor"),
    "settings_list": Operation("GET", "/settings"),
    "report": Operation("GET", "/report"),
    "totals": Operation("GET", "/totals"),
    "ledger": Operation("GET", "/ledger"),
    "slots": Operation("GET", "/slots"),
    "next_runs": Operation("GET", "/next-runs"),
    "events": Operation("GET", "/events"),
    "jobs_count": Operation("GET", "/job-counts"),
    "jobs_versions": Operation("GET", "/jobs/{id}/versions"),
    "jobs_erase_actions": Operation("DELETE", "/jobs/{id}/earlier-actions"),
    "jobs_restore": Operation("POST", "/jobs/{id}/restore"),
    "jobs_alerts": Operation("GET", "/jobs/{id}/alerts"),
    "jobs_run_many": Operation("POST", "/batch/runs"),
    "jobs_delete_finished": Operation("DELETE", "/finished-jobs"),
    "jobs_change_many": Operation("POST", "/batch/changes"),
    "crontabs_preview": Operation("POST", "/crontabs/preview", again=True),
    "runs_lines": Operation("GET", "/runs/{id}/lines"),
    "holds_get": Operation("GET", "/holds/{id}"),
    "audit_list": Operation("GET", "/audit"),
    "health_live": Operation("GET", "/healthz"),
    "health_ready": Operation("GET", "/readyz"),
    "openapi": Operation("GET", "/openapi.json"),
}
_REPEATABLE = frozenset(("GET", "PUT", "DELETE"))


def repeatable(operation: Operation, *, conditional: bool) -> bool:
    """Return whether a request whose response was lost may be sent again.

    A conditional change may not: if the first request succeeded, the second one would fail, as if
    another client had made the change.
    """
    if conditional and operation.method not in {"GET", "DELETE"}:
        return False
    return operation.keyed or operation.again or operation.method in _REPEATABLE
