"""The dashboard as a site for the walk, on a database that can be put back."""

import re
import shutil
from functools import cache
from urllib.parse import urlsplit

from everbell.api.app import create_app
from everbell.config.schema import Api, Settings, SignIn
from everbell.domain.run import RunKey
from everbell.domain.runs.keys import slot_in_key
from everbell.ports.store import RunFilter
from everbell.stores.postgres.store import PostgresStore
from everbell.stores.sqlite.store import SqliteStore
from everbell.usecases.context import Services
from everbell.web.app import routes
from everbell.web.table import ROUTES
from support.callers.asgi import AsgiClient
from support.callers.visitor import Visitor
from support.walk.pages import Page, text_of
from support.walk.walker import Effect

PASSWORD = "correct horse battery staple"
_TYPED = {
    "name": "typed",
    "value": "swordfish",
    "at": "2026-02-10 09:00",
    "from": "2026-02-02T01:00:00",
    "until": "2026-02-11 09:00",
    "key": "customer-7",
    "most": "3",
    "tags": "typed",
    "rule": "app:9000",
    "allow": "app:9000",
    "override": "0 5 * * *",
    "command": "echo typed",
    "text": "0 5 * * * echo typed",
    "to": "http://example.com/alerts",
    "current": PASSWORD,
    "password": f"another {PASSWORD}",
    "again": f"another {PASSWORD}",
}
_PATTERNS = {re.compile(re.sub(r"{\w+}", "[^/]+", route.path)): route.path for route in ROUTES}
_LISTS = {"jobs", "jobs/deleted", "runs", "failed"}


class SqliteCopies:
    """A seeded database, and a working copy of it."""

    def __init__(self, seeded):
        self._seeded = seeded

    async def open_seeded(self):
        return await SqliteStore.open(self._seeded)

    async def open_copy(self):
        return await SqliteStore.open(shutil.copy(self._seeded, self._seeded.with_name("copy.db")))


class PostgresCopies:
    """The same on PostgreSQL."""

    def __init__(self, server):
        self._server = server
        self._seeded = server.migrated_database()
        self._copy = None

    async def open_seeded(self):
        return await PostgresStore.open(self._server.url(self._seeded))

    async def open_copy(self):
        if self._copy:
            self._server.sql(f"DROP DATABASE {self._copy} WITH (FORCE)")
        self._copy = self._server.new_database(self._seeded)
        return await PostgresStore.open(self._server.url(self._copy))


class Dashboard:
    """See `walker.Site`. Until `keep`, it is a world for the seed, with `local` and `job`."""

    start = "/ui/"

    def __init__(self, databases, clock, entropy):
        self._databases = databases
        self._entropy = entropy
        self.clock = clock
        self.visitor = Visitor(None)

    async def open(self):
        self._serve(await self._databases.open_seeded())

    def _serve(self, store):
        self.store = store
        self.services = Services(
            store=store,
            clock=self.clock,
            entropy=self._entropy,
            settings=Settings(sign_in=SignIn(hours=700), api=Api(rate_limit=0)),
            secret_key=b"k" * 32,
            checks=dict.fromkeys(("http", "command", "external", "notify"), lambda _: None),
        )
        self.app = create_app(self.services, extra_routes=routes(self.services))
        self.local = AsgiClient(self.app, local=True)
        self.visitor.client = AsgiClient(self.app)

    async def job(self, name, **fields):
        action = {"kind": "http", "url": "http://example.com/hook"}
        made = await self.local.post("/jobs", {"name": name, "action": action, **fields})
        assert made.status == 201, made.text
        return made.data

    async def keep(self):
        """End the seed."""
        self._seeded_us = self.clock.us
        self._cookies = dict(self.visitor.cookies)
        await self.restore()

    async def restore(self, later_us=0):
        await self.store.close()
        self._serve(await self._databases.open_copy())
        self.clock.us = self._seeded_us + later_us
        self.visitor.cookies = dict(self._cookies)

    async def send(self, url, fields=None):
        url, answer = await self.visitor.fetch(
            "GET" if fields is None else "POST", url, fields or ()
        )
        is_html = "html" in answer.headers.get("content-type", "")
        return Page(url, answer.status, answer.text if is_html else "")

    async def effects(self):
        return await effects_in(self.store)

    def route_of(self, url):
        return _route_of(urlsplit(url).path.removeprefix(self.start))

    def typed(self, name):
        return _TYPED.get(name, "")

    def warnings(self, page):
        boxes = page.all("div", lambda it: it.get("id") == "warnings")
        return [text_of(line).removeprefix("Warning: ") for box in boxes for line in box.iter("p")]

    def asks(self, page):
        return bool(page.all("button", lambda it: it.get("name") == "accepted"))

    def rows(self, page):
        if self.route_of(page.url) not in _LISTS:
            return None
        return len(page.all("tr", lambda it: "data-row" in it.attrib))


async def effects_in(store):
    """Return the changes that a database has recorded."""
    entries = await store.list_audit(None, 1000)
    runs = await store.list_runs(RunFilter(future=None), 1000)
    # What passing time records by itself, for example when a job is disabled, isn't an effect.
    runs = [it for it in runs if it.state not in {"missed", "skipped"} or it.skip_note is not None]
    entries = [it for it in entries if it.what != "hold.start"]
    return {*map(_of_entry, entries), *map(_of_run, runs)}


@cache
def _route_of(path):
    return next((it for pattern, it in _PATTERNS.items() if pattern.fullmatch(path)), path)


def _of_entry(entry):
    target = _work_of(RunKey.parse(entry.target)) if entry.kind == "run" else entry.target
    return Effect(entry.id, (entry.what, target))


def _of_run(run):
    target = (run.state, _work_of(run.key))
    return Effect((run.key, run.state, run.cancel_requested), target, run.state == "queued")


def _work_of(key):
    """Return a run's job and slot. A manual run has none, so its time doesn't matter."""
    return key.job_id, slot_in_key(key)
