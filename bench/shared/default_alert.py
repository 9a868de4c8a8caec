"""The alert that each benchmark of bursts and outages has, as a real installation does.

Even if it never sends a message, an alert makes a node judge each result.
"""

import functools
import threading
import time
import uuid
from http.server import BaseHTTPRequestHandler, HTTPServer

from everbell.domain.job import Definition
from everbell.ports.store import NewJob, Store

try:
    from everbell.domain.jobs import actions
except ImportError:  # a release before 2.0 is measured
    from everbell.domain import job as actions

# `make bench-compare` also measures releases in which a new alert has the field's default.
_EVENTS = getattr(actions, "NEW_ALERT_ON", actions.NotifyAction(to=()).on)


class _Webhook(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Print nothing."""


@functools.cache
def _webhook_url() -> str:
    """Return a URL that accepts messages until this process ends."""
    server = HTTPServer(("127.0.0.1", 0), _Webhook)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}/alert"


def alert_command() -> tuple[str, ...]:
    """Return the arguments of ``everbell`` that create the alert."""
    return ("alert", "create", "ops", "--to", _webhook_url())


def alert_job(url: str | None = None) -> dict[str, object]:
    """Return the alert as a job for the API, which is faster for many projects."""
    url = url or _webhook_url()
    return {"name": "ops", "action": {"kind": "notify", "to": [url], "on": _EVENTS}}


async def store_alert(store: Store, project_id: int) -> None:
    """Store the alert directly, for a benchmark that has no command line."""
    action = actions.NotifyAction(to=(_webhook_url(),), on=_EVENTS)
    alert = NewJob(
        uuid=str(uuid.uuid4()),
        project_id=project_id,
        definition=Definition(name="ops", schedule=None, action=action),
        next_slot_us=None,
    )
    await store.add_jobs([alert], time.time_ns() // 1000)
