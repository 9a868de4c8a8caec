"""The product's routes and fields, and why some of them have no generator."""

import msgspec

from everbell.api.agent_calls import AGENT_CALLS
from everbell.api.pings import PINGS
from everbell.api.start_urls import START_URLS
from everbell.api.table import ENDPOINTS
from everbell.domain.jobs.kinds import KINDS
from everbell.shapes.job_forms import JobIn
from everbell.shapes.reading import structs_in
from everbell.web.table import ROUTES as PAGES

URL_ROUTES = [f"{route.method} {route.path}" for route in (*PINGS, *START_URLS)]
ROUTES = [
    *(f"{endpoint.method} {endpoint.path}" for endpoint in (*ENDPOINTS, *AGENT_CALLS)),
    *URL_ROUTES,
    *(f"{method} /ui/{page.path}" for page in PAGES for method in page.methods.split()),
]
OF_THE_WORLD = ("POST /agent/join", "POST /agent/sync", "GET /agent/wait")
OF_THE_WORLD += ("POST /ui/sign-in", "POST /ui/welcome")
"""Agents and browsers send these when they have to."""

_EXCUSED = {
    "it only chooses between retries that other routes generate": ["POST /ui/jobs/{id}/retry"],
    "the record of runs has no success without a start; test_marks.py covers it": [
        "POST /runs/{id}/mark-done",
        "POST /jobs/{id}/mark-done",
        "POST /ui/runs/{id}/mark-done",
    ],
    "it only chooses runs to cancel by their keys; test_run_keys.py covers that": [
        "POST /jobs/{id}/cancel-key",
        "POST /jobs/{id}/cancel-prefix",
        "POST /ui/jobs/{id}/cancel-key",
    ],
    "it never ends": ["GET /events"],
    "it needs an identity provider": [
        "GET /ui/sign-in/oidc",
        "GET /ui/sign-in/callback",
        "POST /ui/switch",
    ],
    "it needs the labels of containers": ["POST /agent/labels"],
    "it stores nothing, and reads no job": [
        "POST /schedules/preview",
        "POST /ui/jobs/preview",
        "POST /crontabs/preview",
        "POST /ui/display",
        "GET /openapi.json",
    ],
    "it only begins or ends a session, which has the rights of its user": [
        "POST /sign-in-links",
        "DELETE /sessions/{id}",
        "POST /ui/sessions/{id}/revoke",
        "POST /ui/sign-out",
        "POST /ui/password",
    ],
    "a life has two fixed projects": [
        "POST /projects",
        "PUT /projects/{id}",
        "PATCH /projects/{id}",
        "DELETE /projects/{id}",
        "POST /ui/projects/new",
        "POST /ui/projects/{id}/edit",
        "POST /ui/projects/{id}/delete",
    ],
    "the targets of a life have no addresses that the executor would check": [
        "PATCH /projects/{id}/hosts",
        "POST /ui/projects/{id}/hosts/allow",
        "POST /ui/projects/{id}/hosts/remove",
    ],
    "alerts are created and edited as jobs of the kind notify": [
        "POST /ui/alerts/new",
        "POST /ui/alerts/{id}/edit",
        "POST /ui/alerts/{id}/test",
    ],
    "it creates a new, disabled job, as `POST /jobs` does": [
        "POST /jobs/{id}/undelete",
        "POST /ui/jobs/{id}/undelete",
        "POST /ui/jobs/deleted",
    ],
    "its form needs the slot of a page, and does what `POST /jobs/{id}/unskip` does": [
        "POST /ui/jobs/{id}/unskip"
    ],
    "it applies ordinary commands, whose schedules the checker can't read": [
        "POST /ui/jobs/crontab"
    ],
    "it removes only what no job uses, or makes runs fail as a broken target does": [
        "POST /ui/secrets/delete",
        "DELETE /limits/{id}",
        "POST /ui/limits/delete",
        "DELETE /nodes/{id}",
    ],
}
EXCUSES = {route: reason for reason, routes in _EXCUSED.items() for route in routes}
READING = [
    route
    for route in ROUTES
    if route.startswith("GET ") and route not in {*EXCUSES, *URL_ROUTES, *OF_THE_WORLD}
]
"""These share one generator."""


def fields() -> set[str]:
    """Return the fields of a job, those inside them, and those of each kind of action."""

    def names(kind):
        return [field.encode_name for field in msgspec.structs.fields(kind)]

    found = {f"{kind.name}.{name}" for kind in KINDS for name in names(kind.record)}
    for field in msgspec.structs.fields(JobIn):
        parts = () if field.name in {"action", "check"} else structs_in(field.type)
        found |= {
            field.encode_name,
            *(f"{field.encode_name}.{name}" for part in parts for name in names(part)),
        }
    return found
