"""One step of a life: a user, a job, and the requests that an operation sends."""

import asyncio
import copy
import json
import re
from typing import NamedTuple

from support.life.checker.health import REPORTED
from support.life.checker.record import NEVER, Edit
from support.life.fields import Draw

OPERATIONS = {}


class Operation(NamedTuple):
    """``routes``: the ways to do it. ``weight``: how often. ``needs_job``: or one is created."""

    name: str
    run: object
    routes: tuple[str, ...]
    weight: int
    needs_job: bool


def operation(*routes, weight=1, needs_job=True):
    """Declare a generator. It gets a step and one of the routes; a fault has none."""

    def add(run):
        OPERATIONS[run.__name__] = Operation(run.__name__, run, routes, weight, needs_job)
        return run

    return add


def is_web(route):
    return " /ui/" in route


def paths_of(body):
    """Return the names of the fields in a job, such as `retry.max` and `http.url`."""
    found = set(body)
    for name, value in body.items():
        for part in value if isinstance(value, list) else [value]:
            if isinstance(part, dict) and name != "data":
                found |= {f"{part.get('kind', name)}.{inner}" for inner in part if inner != "kind"}
    return found


class Step(Draw):
    def __init__(self, life, chance, number, place, client):
        job = life.record.jobs.get(life.places[place])
        super().__init__(
            life, chance, client.user, job if job and job.deleted == NEVER else None, place
        )
        self.number = number
        self.client = client
        self.world = life.world
        self.operation = ""
        self.answer = None
        self.changed = []
        self.has_edited = False
        self.has_left_traces = False

    async def perform(self, operation):
        if operation.needs_job and self.job is None:
            operation = OPERATIONS["create"]
        self.operation = operation.name
        await operation.run(self, self.route(*operation.routes))
        if self.chance.random() < self.pace.looks:
            self.life.look_after(REPORTED)

    async def prepare(self, generator, route):
        """Call another generator first. Its success isn't that of this step's."""
        own = self.operation
        self.operation = ""
        await generator(self, route)
        self.operation = own

    def route(self, *routes):
        """Choose a way that the user has; for a person who has none, the administrator acts."""
        own = [route for route in routes if is_web(route) or self.client.key or route == "GET"]
        if routes and not own:
            self.as_root()
        unused = [route for route in own or routes if route not in self.world.used]
        return self.pick(*unused or own or routes or [""])

    def as_root(self):
        self.client = self.life.root
        self.user = self.life.root.user

    def tell(self, text):
        self.life.tell(self.number, text)

    def afterwards(self, seconds, work):
        """Let the administrator end what this step began: await ``work(step)`` after a time."""
        step = copy.copy(self)
        step.as_root()

        async def run():
            step.now = self.world.now()
            await work(step)
            self.life.look_after(REPORTED)

        self.life.later(seconds, run)

    async def send(self, route, key="", body=None, *, query="", choice="", shown=None):
        """Send a request or a form, and record what changed. None = it was refused."""
        await asyncio.sleep(0.01)  # the record orders requests by their time
        method, path = route.replace("{id}", str(key)).split()
        path += f"?{query}" if query else ""
        if is_web(route):
            if self.user.level < 2 and self.maybe(0.3):
                await self.client.page(path.removeprefix("/ui/"))
            answer = await self.client.form(path.removeprefix("/ui/"), body or {})
        else:
            answer = await self.client.api(method, path, body)
        self.answer = answer
        is_done = answer.status < 400 and "sign-in?back" not in answer.headers.get("location", "")
        if is_done:
            self.world.used |= {route, self.operation}
        refusal = re.search(
            r'"detail":"(.{0,150}?)",|class="(?:problem|error)[^>]*>([^<]{0,150})', answer.text
        )
        said = "" if is_done or not refusal else f" {refusal[1] or refusal[2]}"
        sent = f" {json.dumps(shown or body)}" if body else ""
        self.tell(f"{self.client.name}: {method} {path}{sent} -> {answer.status}{said}")
        self.changed = await self.life.observe(self.user, choice)
        return answer if is_done else None

    def expect(self, job, route, fields, *, is_generated=True):
        """Record that a job must have these values now."""
        self.has_edited = True
        self.has_left_traces |= self.user.level < 2
        self.world.used |= paths_of(fields) if is_generated else set()
        stored = {name: value for name, value in fields.items() if value is not None}
        # An override that equals the schedule is dropped, and old numbers of URLs never come back.
        for name in ("override", "start_url_number"):
            stored.pop(name, None)
        if "action" in stored:
            stored["action"] = {
                k: value for k, value in stored["action"].items() if k != "url_number"
            }
        # For these, nothing can mean that of the kind, or that of the stored job.
        stored = {
            name: value
            for name, value in stored.items()
            if value or name not in {"run_on", "owner"}
        }
        self.life.record.edits.append(Edit(self.world.now(), job.id, route, stored))

    def family(self):
        """Return the step's job and its copies."""
        jobs = self.life.record.jobs.values()
        return [
            job
            for job in jobs
            if self.job.id in {job.id, job.body.get("copy_of")} and job.deleted == NEVER
        ]

    def runner(self):
        """Return the step's job, or one of its copies."""
        return self.pick(*self.family()[1:] or [self.job])

    def row(self, is_wanted):
        """Return one of the latest runs of the job."""
        rows = [row for row in self.runner().rows.values() if is_wanted(row)]
        return self.pick(*rows[-3:], *rows[:1]) if rows else None
