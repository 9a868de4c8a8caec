"""For each operation of the API: a request, and what changes after its response is lost."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import cached_property
from typing import Any
from uuid import uuid4

import msgspec

from support.processes.nodes import NodeProcess, until

YEARLY = "0 0 1 1 *"


class Case(msgspec.Struct, frozen=True, kw_only=True):
    """A request, and the change that another client makes before the request can be repeated."""

    key: object = None
    body: Any = None
    query: dict[str, Any] = {}
    meanwhile: Callable[[], object] = lambda: None
    # The server refuses some requests whose conditions take too long to set up.
    is_refused: bool = False


def time_in(days: int) -> str:
    return (datetime.now(UTC) + timedelta(days=days)).strftime("%Y-%m-%dT%H:%M:%SZ")


class Scene:
    """The records of one case. Each is created on first use, under the name of the scene."""

    def __init__(self, node: NodeProcess) -> None:
        self.node = node
        self.name = f"case-{uuid4().hex[:12]}"
        self.job_path = f"/jobs/{self.name}"
        self.project_path = f"/projects/{self.name}"
        self.definition = {
            "name": self.name,
            "schedule": YEARLY,
            "action": {"kind": "command", "argv": ["false"]},
        }

    def call(self, method: str, path: str, body: Any = None) -> Any:
        status, response = self.node.call(method, f"/api/v1{path}", body)
        assert status < 300, response
        return response["data"] if response else None

    def later(self, method: str, path: str, body: Any = None) -> Callable[[], object]:
        return lambda: self.call(method, path, body)

    @cached_property
    def job(self) -> str:
        self.call("POST", "/jobs", self.definition)
        return self.name

    @cached_property
    def changed_job(self) -> str:
        action = {"kind": "command", "argv": ["true"]}
        self.call("PATCH", f"/jobs/{self.job}", {"timeout": 7, "action": action})
        return self.name

    @cached_property
    def deleted_job(self) -> str:
        self.call("DELETE", f"/jobs/{self.job}?keep=true")
        return self.name

    @cached_property
    def project(self) -> str:
        self.call("POST", "/projects", {"name": self.name})
        return self.name

    @cached_property
    def credential(self) -> int:
        return self.call("POST", "/credentials", {"name": self.name})["id"]

    @cached_property
    def person(self) -> str:
        self.call("POST", "/people", {"name": self.name, "role": "viewer"})
        return self.name

    @cached_property
    def session(self) -> int:
        self.call("POST", "/sign-in-links")
        return self.call("GET", "/sessions?limit=1")[0]["id"]

    @cached_property
    def agent(self) -> str:
        self.call("POST", "/agents", {"name": self.name})
        return self.name

    @cached_property
    def hold(self) -> int:
        return self.call("POST", f"/jobs/{self.job}/hold", {})["id"]

    @cached_property
    def limit(self) -> str:
        self.call("PUT", f"/limits/{self.name}", {"most": 2})
        return self.name

    @cached_property
    def secret(self) -> str:
        name = self.name.replace("-", "_")
        self.call("PUT", f"/secrets/{name}", {"value": "the first value"})
        return name

    @cached_property
    def node_id(self) -> str:
        return self.call("GET", "/nodes")[0]["id"]

    @cached_property
    def future_run(self) -> str:
        return self.call("POST", f"/jobs/{self.job}/runs", {"at": "2h"})["id"]

    @cached_property
    def failed_run(self) -> str:
        # Its own data makes a run count as failed work.
        run = self.call("POST", f"/jobs/{self.job}/runs", {"data": {"user": 7}})
        self.wait_for_failure()
        return run["id"]

    def wait_for_failure(self) -> None:
        path = f"/failed-work/count?job={self.name}"
        until(lambda: self.call("GET", path)["failed"] == 1, 20, "the run has failed")


def plain(_scene: Scene) -> Case:
    return Case()


def on_job(body: Any = None) -> Callable[[Scene], Case]:
    """Return the case of a request about a job that is then renamed."""

    def build(scene: Scene) -> Case:
        rename = scene.later("PATCH", scene.job_path, {"name": f"{scene.name}-renamed"})
        return Case(key=scene.job, body=body, meanwhile=rename)

    return build


def on_keyed_run(body: Any) -> Callable[[Scene], Case]:
    """Return the case of a request about a key that is then requested again."""

    def build(scene: Scene) -> Case:
        request = scene.later("POST", f"/jobs/{scene.job}/runs", {"at": "2h", "key": "customer-7"})
        request()
        return Case(key=scene.job, body=body, meanwhile=request)

    return build


def on_failed_run(scene: Scene) -> Case:
    return Case(key=scene.failed_run, meanwhile=scene.later("DELETE", scene.job_path))


def retry_failed_work(scene: Scene) -> Case:
    body = {"ids": [scene.failed_run], "include": ["at_most_once"]}
    return Case(body=body, meanwhile=scene.wait_for_failure)


def backfill_job(scene: Scene) -> Case:
    slot = datetime.now(UTC) - timedelta(days=2)
    scene.definition["schedule"] = f"0 0 {slot.day} {slot.month} *"
    return Case(key=scene.job, body={"from": time_in(-4), "to": time_in(-1)})


def cancel_backfill(scene: Scene) -> Case:
    case = backfill_job(scene)
    scene.call("POST", f"/jobs/{case.key}/hold", {})
    scene.call("POST", f"/jobs/{case.key}/backfill", case.body)
    return Case(key=case.key, body={})


def undo_skip(scene: Scene) -> Case:
    scene.call("POST", f"/jobs/{scene.job}/skip-next", {})
    return Case(key=scene.job, body={})


def failed_slot(scene: Scene) -> dict[str, Any]:
    """Return the failed backfill of a job's slot."""
    case = backfill_job(scene)
    scene.call("POST", f"/jobs/{case.key}/backfill", case.body)
    path = f"/runs?job={scene.name}&state=failed"
    return until(lambda: scene.call("GET", path), 20, "the run has failed")[0]


def mark_slot(scene: Scene) -> Case:
    slot = failed_slot(scene)["slot"]
    return Case(key=scene.job, body={"slot": slot})


def drain_node(scene: Scene) -> Case:
    resume = scene.later("POST", f"/nodes/{scene.node_id}/resume")
    return Case(key=scene.node_id, body={"reason": "new kernel"}, meanwhile=resume)


def resume_node(scene: Scene) -> Case:
    scene.call("POST", f"/nodes/{scene.node_id}/drain", {"reason": "new kernel"})
    return Case(key=scene.node_id)


def enable_job(scene: Scene) -> Case:
    disable = scene.later("POST", f"/jobs/{scene.job}/disable")
    disable()
    return Case(key=scene.job, meanwhile=disable)


PLAIN_READS = (
    "projects_list credentials_list sessions_list people_list jobs_list runs_list failed_list "
    "jobs_list_deleted "
    "failed_count holds_list limits_list secrets_list nodes_list agents_list cluster_get "
    "status_get doctor settings_list report totals ledger slots next_runs jobs_count audit_list "
    "health_live health_ready openapi"
)

READS: dict[str, Callable[[Scene], Case]] = {
    **dict.fromkeys(PLAIN_READS.split(), plain),
    "projects_get": lambda scene: Case(
        key=scene.project, meanwhile=scene.later("DELETE", scene.project_path)
    ),
    "projects_hosts": lambda scene: Case(key=scene.project),
    "projects_secret": lambda scene: Case(key=scene.project),
    "credentials_get": lambda scene: Case(key=scene.credential),
    "jobs_get": on_job(),
    "jobs_next": on_job(),
    "jobs_why": on_job(),
    "jobs_versions": on_job(),
    "jobs_alerts": on_job(),
    "runs_get": on_failed_run,
    "runs_output": on_failed_run,
    "runs_lines": on_failed_run,
    "holds_get": lambda scene: Case(key=scene.hold),
    "limits_get": lambda scene: Case(key=scene.limit),
    "secrets_get": lambda scene: Case(key=scene.secret),
    "verify": lambda scene: Case(query={"job": scene.job}),
    "events": lambda _scene: Case(query={"limit": 1}),
    "simulate": lambda scene: Case(
        query={"down": "02:00-05:00", "date": time_in(1)[:10], "job": scene.job}
    ),
    "schedules_preview": lambda _scene: Case(body={"schedule": YEARLY}),
    "crontabs_preview": lambda _scene: Case(body={"text": "@daily true\n"}),
}

KEYED_CHANGES: dict[str, Callable[[Scene], Case]] = {
    "projects_create": lambda scene: Case(
        body={"name": scene.name}, meanwhile=scene.later("DELETE", scene.project_path)
    ),
    "jobs_create": lambda scene: Case(
        body=scene.definition, meanwhile=scene.later("DELETE", scene.job_path)
    ),
    "jobs_run": on_job({}),
}

STATE_CHANGES: dict[str, Callable[[Scene], Case]] = {
    "projects_replace": lambda scene: Case(key=scene.project, body={"name": f"{scene.name}-new"}),
    "projects_change": lambda scene: Case(
        key=scene.project,
        body={"description": "first"},
        meanwhile=scene.later("PATCH", scene.project_path, {"description": "second"}),
    ),
    "projects_change_hosts": lambda scene: Case(
        key=scene.project,
        body={"allow": ["app"]},
        meanwhile=scene.later("PATCH", f"{scene.project_path}/hosts", {"remove": ["app"]}),
    ),
    "projects_delete": lambda scene: Case(
        key=scene.project, meanwhile=scene.later("POST", "/projects", {"name": scene.name})
    ),
    "credentials_change": lambda scene: Case(
        key=scene.credential,
        body={"scopes": ["admin"]},
        meanwhile=scene.later("PATCH", f"/credentials/{scene.credential}", {"scopes": ["read"]}),
    ),
    "credentials_revoke": lambda scene: Case(key=scene.credential),
    "sessions_revoke": lambda scene: Case(key=scene.session),
    "people_change": lambda scene: Case(
        key=scene.person,
        body={"role": "admin"},
        meanwhile=scene.later("PATCH", f"/people/{scene.name}", {"role": "viewer"}),
    ),
    "people_remove": lambda scene: Case(
        key=scene.person,
        meanwhile=scene.later("POST", "/people", {"name": scene.name, "role": "viewer"}),
    ),
    "jobs_apply": lambda scene: Case(
        body={"jobs": [scene.definition], "owner": scene.name},
        meanwhile=scene.later("DELETE", scene.job_path),
    ),
    "jobs_replace": lambda scene: Case(
        key=scene.job,
        body={**scene.definition, "timeout": 5},
        meanwhile=scene.later("PATCH", scene.job_path, {"timeout": 9}),
    ),
    "jobs_change": lambda scene: Case(key=scene.job, body={"name": f"{scene.name}-new"}),
    "jobs_delete": lambda scene: Case(
        key=scene.job, meanwhile=scene.later("POST", "/jobs", scene.definition)
    ),
    "jobs_enable": enable_job,
    "jobs_disable": lambda scene: Case(
        key=scene.job, meanwhile=scene.later("POST", f"{scene.job_path}/enable")
    ),
    "jobs_resolve": on_job(),
    "jobs_erase_actions": lambda scene: Case(
        key=scene.changed_job, meanwhile=scene.later("PUT", scene.job_path, scene.definition)
    ),
    "jobs_delete_finished": lambda scene: Case(query={"search": scene.name}),
    "runs_mark_done": lambda scene: Case(key=failed_slot(scene)["id"], body={}),
    "jobs_mark_done": mark_slot,
    "runs_cancel": lambda scene: Case(key=scene.future_run),
    "failed_dismiss": lambda scene: Case(body={"ids": [scene.failed_run]}),
    "failed_scan": lambda scene: Case(body={"job": scene.job}),
    "limits_set": lambda scene: Case(
        key=scene.name,
        body={"most": 3},
        meanwhile=scene.later("PUT", f"/limits/{scene.name}", {"most": 4}),
    ),
    "limits_delete": lambda scene: Case(
        key=scene.limit, meanwhile=scene.later("PUT", f"/limits/{scene.name}", {"most": 4})
    ),
    "secrets_set": lambda scene: Case(
        key=scene.secret,
        body={"value": "the second value"},
        meanwhile=scene.later("DELETE", f"/secrets/{scene.secret}"),
    ),
    "secrets_rotate": lambda scene: Case(
        key=scene.secret,
        body={"value": "the second value"},
        meanwhile=scene.later("PUT", f"/secrets/{scene.secret}", {"value": "the third value"}),
    ),
    "secrets_delete": lambda scene: Case(
        key=scene.secret,
        meanwhile=scene.later("PUT", f"/secrets/{scene.secret}", {"value": "the second value"}),
    ),
    "nodes_drain": drain_node,
    "nodes_resume": resume_node,
    "nodes_remove": lambda scene: Case(key=scene.node_id, is_refused=True),
    "agents_remove": lambda scene: Case(
        key=scene.agent, meanwhile=scene.later("POST", "/agents", {"name": scene.name})
    ),
}

OTHER_CHANGES: dict[str, Callable[[Scene], Case]] = {
    "projects_rotate_secret": lambda scene: Case(key=scene.project, body={}),
    "credentials_create": lambda scene: Case(body={"name": scene.name}),
    "credentials_rotate": lambda scene: Case(key=scene.credential, body={}),
    "sessions_link": plain,
    "people_invite": lambda scene: Case(
        body={"name": scene.name, "role": "viewer"},
        meanwhile=scene.later("DELETE", f"/people/{scene.name}"),
    ),
    "people_reset": lambda scene: Case(key=scene.person),
    "jobs_skip_next": lambda scene: Case(key=scene.job, body={}),
    "jobs_run_instead": lambda scene: Case(key=scene.job, body={"at": "2h"}),
    "jobs_unskip": undo_skip,
    "jobs_hold": on_job({}),
    "jobs_cancel_key": on_keyed_run({"key": "customer-7"}),
    "jobs_cancel_prefix": on_keyed_run({"prefix": "customer-"}),
    "jobs_backfill": backfill_job,
    "jobs_cancel_backfill": cancel_backfill,
    "jobs_undelete": lambda scene: Case(key=scene.deleted_job),
    "jobs_restore": lambda scene: Case(
        key=scene.changed_job,
        body={"version": 1},
        meanwhile=scene.later("PATCH", scene.job_path, {"timeout": 9}),
    ),
    "jobs_run_many": lambda scene: Case(body={"jobs": [scene.job]}),
    "jobs_change_many": lambda scene: Case(
        body={"action": "disable", "jobs": [scene.job]},
        meanwhile=scene.later("POST", f"{scene.job_path}/enable"),
    ),
    "runs_retry": lambda scene: Case(key=scene.failed_run, meanwhile=scene.wait_for_failure),
    "failed_retry": retry_failed_work,
    "holds_create": lambda scene: Case(body={"scope": "job", "target": scene.job}),
    "holds_release": lambda scene: Case(key=scene.hold, body={"missed": "skip"}),
    "agents_add": lambda scene: Case(
        body={"name": scene.name}, meanwhile=scene.later("DELETE", f"/agents/{scene.name}")
    ),
}

CASES = READS | KEYED_CHANGES | STATE_CHANGES | OTHER_CHANGES
