"""The route table: the endpoints of all modules, for routing, login and the reference."""

from functools import cache
from typing import Any

from starlette.responses import Response

from everbell.api import (
    routes_agents,
    routes_apply,
    routes_batches,
    routes_cluster,
    routes_deletions,
    routes_hosts,
    routes_jobs,
    routes_ledger,
    routes_limits,
    routes_new_jobs,
    routes_overview,
    routes_people,
    routes_projects,
    routes_run_keys,
    routes_runs,
    routes_secrets,
    routes_sessions,
    routes_setup,
    routes_versions,
    routes_work,
)
from everbell.api.call import Call, Endpoint, raw_answer
from everbell.api.openapi import document
from everbell.api.replays import with_replays


@Endpoint("GET /openapi.json", "openapi", None, answer=dict[str, Any])
async def openapi(_: Call) -> Response:
    """Describe this API (OpenAPI 3.1)."""
    return raw_answer(_description())


@cache
def _description() -> bytes:
    """Build the description once: that takes 50 ms, and its route has no login or rate limit."""
    return document(ENDPOINTS)


_MODULES = (
    routes_projects,
    routes_hosts,
    routes_sessions,
    routes_people,
    routes_new_jobs,
    routes_jobs,
    routes_apply,
    routes_runs,
    routes_run_keys,
    routes_work,
    routes_limits,
    routes_secrets,
    routes_cluster,
    routes_agents,
    routes_ledger,
    routes_overview,
    routes_versions,
    routes_deletions,
    routes_batches,
    routes_setup,
)
ENDPOINTS: tuple[Endpoint, ...] = (
    *(
        with_replays(member)
        for module in _MODULES
        for member in vars(module).values()
        if isinstance(member, Endpoint)
    ),
    openapi,
)
