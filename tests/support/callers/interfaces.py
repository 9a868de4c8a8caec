"""The command line, the API and the dashboard on the database of this directory."""

import asyncio
import contextlib
import html
import os
import re
import socket

from everbell.api.app import create_app
from everbell.bootstrap.node_labels import user_labels
from everbell.bootstrap.standalone import open_services
from everbell.config.loader import load_settings
from everbell.config.secrets import require_secrets
from everbell.domain.cluster.formats import FORMAT
from everbell.domain.cluster.node import Node
from everbell.domain.machines.machines import ALONE, labels_of
from everbell.ports.store import JobFilter, Page
from everbell.web.app import routes
from support.callers.asgi import AsgiClient
from support.callers.visitor import Visitor


def plain(text):
    """Return a message without what pages change: capitals, spaces, code marks, the full stop."""
    return " ".join(text.split()).replace("`", "").lower().rstrip(".")


def warnings_in(page):
    """Return the warnings of a page, as ``plain`` does."""
    found = re.findall(r'(?s)<p class="(?:more )?warning">(.*?)</p>', page.html)
    return [plain(html.unescape(re.sub("<.*?>", "", it))) for it in found]


class Interfaces(contextlib.ExitStack):
    """For tests that aren't async, because the command line has its own event loop."""

    def __init__(self, cli, projects):
        super().__init__()
        self.cli, self.projects = cli, projects
        self.run = self.enter_context(asyncio.Runner()).run
        loaded = load_settings(None, os.environ)
        opened = open_services(loaded, require_secrets(loaded.directory, os.environ, None))
        self.services = self.run(opened.__aenter__())
        self.callback(lambda: self.run(opened.__aexit__(None, None, None)))
        self.app = create_app(self.services, extra_routes=routes(self.services))
        self.person = self.run(Visitor(self.app).sign_in(self.services))
        self.ids = {it: self.api("POST", "/projects", {"name": it}).data["id"] for it in projects}

    def api(self, method, target, body=None):
        return self.run(AsgiClient(self.app, local=True).request(method, target, body))

    def open(self, path):
        return self.run(self.person.open(path))

    def press(self, button, **typed):
        return self.run(self.person.press(button, **typed))

    def set_secrets(self, project, names):
        for name in names:
            assert (
                self.api("PUT", f"/secrets/{name}?project={project}", {"value": "x"}).status < 300
            )

    def jobs(self, project):
        """Return the stored jobs of a project by name."""
        where = JobFilter(project_ids=(self.ids[project],))
        return {it.name: it for it in self.run(self.services.store.list_jobs(where, Page()))[0]}

    def start_node(self, *, is_alone=True, **fields):
        """Store the heartbeat of a node on this machine. It runs nothing."""
        host, now_us = socket.gethostname(), self.services.clock.now_us()
        labels = (*user_labels(self.services.settings), *([ALONE] if is_alone else []))
        own = {"id": "n1", "name": host, "host": host, "labels": labels_of(host, labels)}
        own |= dict.fromkeys(("pid", "workers", "running", "queued", "rss_bytes"), 1)
        own |= {"started_us": now_us, "heartbeat_us": now_us, "lease_until_us": now_us + 10**9}
        own |= {"version": "1", "state": "up", "cpu_percent": 0.0, "format": FORMAT}
        self.run(self.services.store.heartbeat(Node(**own | fields)))
