"""A user without ``exec`` sends random requests to a node, between an administrator's changes.

The services, the store and the engine are the real ones, in virtual time. Commands only record what
they receive, and the targets of other jobs repeat it. Two things must never happen:

- a command receives a text of the user, other than the name of a project or a job,
- the user sees a hidden value or a URL of a job whose output the administrator sent to a command.

Or the user is a ``TENANT``, with ``exec`` for one project. Then only the kinds that give root
access count as commands.

A new kind of action is a line in ``ACTIONS``. A new kind of request is a method with ``@request``.
"""

import contextlib
import random

import msgspec
from msgspec.structs import replace

from everbell.config.schema import Engine, NodeSettings, Settings, SignIn
from everbell.core.lookup import all_jobs
from everbell.domain.errors import UserError
from everbell.domain.machines.machines import CONTAINERS
from everbell.domain.records import Credential
from everbell.domain.run import FINAL, Outcome
from everbell.domain.run_input import RunInput
from everbell.engine.dependencies import NodeDependencies
from everbell.engine.heartbeat import Identity
from everbell.engine.node import NodeEngine
from everbell.executors.external import ExternalExecutor
from everbell.executors.output import BoundedSink
from everbell.ports.store import JobFilter, RunFilter
from everbell.shapes.job import to_change, to_draft
from everbell.stores.sqlite import SqliteStore
from everbell.testing.virtual import SimClock, SimEntropy, SimLoad
from everbell.usecases import holds, views
from everbell.usecases.context import LOCAL, Actor, Services
from everbell.usecases.files import apply
from everbell.usecases.history import versions
from everbell.usecases.jobs import jobs
from everbell.usecases.projects import projects
from everbell.usecases.runs import future_runs, runs
from everbell.usecases.urls import job_urls, pings, start_urls
from support.engine_bench import BASE_US

TEXT = "text-of-the-user"
USER = Actor(name="ops", scopes=("read", "run", "write"))
TENANT = Actor(name="team", scopes=(*USER.scopes, "exec"))
ROOT_KINDS = ["container"]
NAMES = ("a", "b", "c", "d")
RULES = ("developer group=lead project=shop", "operator group=lead")

ACTIONS = {
    # kind: (whether it is a command, its fields for a text and a value that may be hidden)
    "command": (True, lambda text, value: {"argv": ["cat", text], "env": {"KEY": value}}),
    "script": (True, lambda text, value: {"text": f"cat {text}", "env": {"KEY": value}}),
    "container": (
        True,
        lambda text, value: {"service": "a/b", "argv": [text], "env": {"K": value}},
    ),
    "python": (True, lambda text, _: {"function": "shop:load", "args": [text]}),
    "queue": (True, lambda text, _: {"driver": "builds", "data": text}),
    "http": (False, lambda text, value: {"url": f"http://x.test/{text}", "headers": {"k": value}}),
    "external": (False, lambda *_: {"grace": 2}),
    "notify": (False, lambda _, value: {"to": [f"https://x.test/{value}"]}),
}
COMMANDS = [kind for kind, (is_command, _) in ACTIONS.items() if is_command]
REQUESTS = []


def request(weight):
    """Let the user send this request, ``weight`` times as often as the rarest ones."""

    def add(method):
        REQUESTS.extend([method] * weight)
        return method

    return add


def is_of(kinds, action):
    return action is not None and action.__struct_config__.tag in kinds


class Target:
    """The executor of every kind. Its output is everything that it has received."""

    def __init__(self, commands):
        self.commands = commands
        self.received_by_commands = []

    async def run(self, work, cancel, sink):
        parent = work.parent and (work.parent.output, work.parent.error, work.parent.result)
        hidden = ("env", "headers", "to")  # as a careful target would, it doesn't print those
        fields = msgspec.to_builtins(work.action)
        if is_of(self.commands, work.action):
            self.received_by_commands.append(repr((work.job_name, fields, work.data, parent)))
        shown = [value for name, value in fields.items() if name not in hidden]
        sink.write("out", f"{shown} {work.data} {parent}".encode())
        return Outcome(state="succeeded")

    async def close(self):
        pass


class Server:
    """One node, its two users, and what the user without ``exec`` has seen."""

    def __init__(self, seed, user=USER):
        self.user, self.commands = user, ROOT_KINDS if user is TENANT else COMMANDS
        self.random, self.steps = random.Random(seed), []
        self.clock, self.store, self.target = (
            SimClock(BASE_US),
            SqliteStore.in_memory(),
            Target(self.commands),
        )
        external = ExternalExecutor(self.clock, self.store)
        settings = Settings(
            node=NodeSettings(heartbeat=600.0, lease=6000.0),
            engine=Engine(poll=0.5),
            sign_in=SignIn(access=RULES),
        )
        shared = {"store": self.store, "clock": self.clock, "secret_key": b"k" * 32}
        self.services = Services(
            **shared,
            entropy=SimEntropy("services"),
            settings=settings,
            checks=dict.fromkeys(ACTIONS, lambda _: None),
            on_ping=external.wake,
        )
        dependencies = NodeDependencies(
            **shared,
            entropy=SimEntropy("node"),
            load=SimLoad(),
            executors=dict.fromkeys(ACTIONS, self.target) | {"external": external},
            new_sink=lambda _: BoundedSink(100_000),
        )
        identity = Identity(
            name="one", host="one", pid=1, version="1", workers=20, labels=(CONTAINERS,)
        )
        self.node = NodeEngine(settings, dependencies, identity)
        self.file = {}
        self.hidden, self.known_urls, self.edited = set(), set(), set()

    async def play(self, count):
        """Send ``count`` requests. Raises AssertionError with the steps that led to it."""
        self.shop = await projects.create(self.services, LOCAL, "shop")
        self.project = await projects.create(self.services, LOCAL, "payroll")
        if self.user is TENANT:
            self.user = replace(TENANT, project_id=self.project.id)
            texts = dict.fromkeys(("uuid", "name", "api_key", "secret_hash"), "team")
            key = Credential(
                id=0, scopes=TENANT.scopes, project_id=self.project.id, created_us=0, **texts
            )
            await self.store.add_credential(key)
        await self.node.start()
        try:
            for number in range(count):
                if number < 3 or self.random.random() < 0.15:
                    await self._step(Server._administer)
                    self.hidden = await self._hidden()
                else:
                    await self._step(self.random.choice(REQUESTS))
                await self._check()
        finally:
            await self.node.stop(0)
            await self.store.close()

    async def _step(self, method):
        self.steps.append(method.__name__)
        try:
            self.shown = await method(self)
        except UserError as error:
            self.shown = (error.message, error.hint, error.problems)
            self.note(f"-> {error.code}")
        await self.clock.sleep(0.6)

    def note(self, *words):
        self.steps[-1] += " " + " ".join(map(str, words))

    async def _check(self):
        found = await views.jobs(self.services, self.user, await self.all_jobs())
        self.known_urls |= {url for it in found for url in (it.ping_url, it.start_url) if url}
        seen, steps = repr((found, self.shown)), "\n".join(self.steps)
        fed = [it for it in self.target.received_by_commands if TEXT in it]
        assert not fed, f"a command received the user's text: {fed[0]}\n{steps}"
        leaked = [it for it in self.hidden if it in seen]
        assert not leaked, f"the user saw {leaked[0]}\n{steps}"
        named = await projects.by_ids(self.services, {self.shop.id})
        assert [it.name for it in named.values()] == ["shop"], f"an access rule moved\n{steps}"

    async def _hidden(self):
        """Return the values and URLs of the administrator's jobs that lead to a command."""
        stored = await self.all_jobs()
        by_key = {str(it.id): it for it in stored} | {it.name: it for it in stored}
        leading = {it.id for it in stored if is_of(self.commands, it.definition.action)}
        leading |= {it.id for it in stored if is_of(self.commands, it.definition.check)}
        for job in [it for it in stored if it.id not in self.edited] * len(stored):
            followers = [by_key.get(then.job) for then in job.definition.then]
            if any(it and it.id in leading for it in followers):
                leading.add(job.id)
        found = set()
        for job in [it for it in stored if it.id in leading - self.edited]:
            found.add(f"hidden-{job.definition.data}-")
            found |= {job_urls.url_of(self.services, job, it) for it in ("ping", "start")}
        return found - {None}

    # --- choices ---------------------------------------------------------------------------------

    async def all_jobs(self):
        return [job async for job in all_jobs(self.store, JobFilter())]

    async def job(self):
        found = await self.all_jobs()
        if not found:
            raise UserError("there is no job")
        job = self.random.choice(found)
        self.note(f"{job.name}#{job.id}")
        return job

    async def name(self):
        """Return the name of a job that may exist, or an id."""
        ids = [str(job.id) for job in await self.all_jobs()]
        return self.random.choice(ids if ids and self.random.random() < 0.2 else NAMES)

    def action(self, kinds, text, value):
        kind = self.random.choice(kinds)
        return {"kind": kind, **ACTIONS[kind][1](text, value)}

    async def body(self, commands, text, value):
        """Return a job. ``commands`` is the share of those that are commands."""
        chance = self.random.random
        others = [kind for kind in ACTIONS if kind not in self.commands]
        kinds = self.commands if chance() < commands else [*others, "http", "external"]
        body = {"action": self.action(kinds, text, value), "data": text}
        if body["action"]["kind"] not in {"external", "notify"}:
            body["start_by_url"] = chance() < 0.6
            if chance() < commands / 3:
                body["check"] = self.action(self.commands[:1], text, value)
        if chance() < 0.6:
            body["then"] = [{"job": await self.name(), "delay": self.random.choice((0, 0, 2))}]
        return {"name": await self.name(), **body}

    async def apply_file(self, actor, bodies):
        self.note(bodies)
        wanted = apply.ApplyRequest(
            drafts=tuple(to_draft(it)[0] for it in bodies),
            given=tuple(map(frozenset, bodies)),
            project=self.project.id,
        )
        return await apply.apply(self.services, actor, wanted)

    async def change(self, actor, job, body, *, merge):
        self.note(body)
        [shown] = await views.jobs(self.services, actor, [job])
        await jobs.change(
            self.services, actor, job.id, lambda it: to_change(body, it, shown, merge=merge)
        )

    # --- the administrator -----------------------------------------------------------------------

    async def _administer(self):
        """Store a whole job, with none of the user's text in it, or all earlier ones again."""
        text = f"admin{len(self.steps)}"
        body = await self.body(0.45, text, f"hidden-{text}-")
        stored = {job.name: job for job in await self.all_jobs()}
        bodies, way = [body], self.random.random()
        if way < 0.3 and self.file:
            bodies = list(self.file.values())
            await self.apply_file(LOCAL, bodies)
        elif way < 0.6 and body["name"] in stored:
            await self.change(LOCAL, stored[body["name"]], body, merge=False)
        else:
            await self.apply_file(LOCAL, bodies)
        self.file |= {it["name"]: it for it in bodies}
        self.edited -= {
            stored[it["name"]].id for it in bodies if way >= 0.3 if it["name"] in stored
        }

    # --- the user --------------------------------------------------------------------------------

    @request(4)
    async def create(self):
        body = await self.body(0.05, TEXT, TEXT)
        self.note(body)
        draft = replace(to_draft(body)[0], project=self.project.id)
        self.edited |= {job.id for job in await jobs.create(self.services, self.user, [draft])}

    @request(1)
    async def apply_a_file(self):
        bodies = [await self.body(0.05, TEXT, TEXT) for _ in range(self.random.randint(1, 2))]
        planned = await self.apply_file(self.user, bodies)
        names = {step.name for step in planned.steps}
        self.edited |= {job.id for job in await self.all_jobs() if job.name in names}

    @request(1)
    async def replace_a_job(self):
        job = await self.job()
        body = await self.body(0.05, TEXT, TEXT) | {"name": job.name}
        await self.change(self.user, job, body, merge=False)
        self.edited.add(job.id)

    @request(3)
    async def edit(self):
        job, other = await self.job(), await self.body(0.05, TEXT, TEXT)
        field = self.random.choice(("action", "data", "check", "then", "start_by_url"))
        await self.change(self.user, job, {field: other.get(field)}, merge=True)
        self.edited.add(job.id)

    @request(2)
    async def rename(self):
        await self.change(self.user, await self.job(), {"name": await self.name()}, merge=True)

    @request(2)
    async def delete(self):
        await jobs.delete(self.services, self.user, (await self.job()).id)

    @request(1)
    async def restore(self):
        job = await self.job()
        await versions.restore(self.services, self.user, job, self.random.randint(1, job.version))
        self.edited.add(job.id)

    @request(4)
    async def run(self):
        given = [RunInput(), RunInput(data=TEXT), RunInput(data=TEXT), RunInput(args=(TEXT,))]
        job, chosen = await self.job(), self.random.choice(given)
        self.note(chosen)
        await runs.trigger(self.services, job, reason=TEXT, given=chosen, actor=self.user)

    @request(4)
    async def run_later(self):
        """Request a run that starts after several more requests, of both users."""
        job, seconds = await self.job(), self.random.choice((2, 5, 10, 20))
        at_us = self.clock.now_us() + seconds * 1_000_000
        self.note(seconds)
        await future_runs.run_at(self.services, USER, job, at_us, given=RunInput(data=TEXT))

    @request(2)
    async def run_all(self):
        for job in await self.all_jobs():
            await runs.trigger(self.services, job, reason=TEXT, actor=self.user)

    @request(2)
    async def retry(self):
        where = RunFilter(job_id=(await self.job()).id, states=tuple(sorted(FINAL)))
        if found := await self.store.list_runs(where, 5):
            await runs.retry(self.services, self.user, self.random.choice(found).id)

    @request(4)
    async def use_urls(self):
        """Ping or start with every URL that the user has ever seen."""
        for url in sorted(self.known_urls):
            purpose, token = url.split("/")[-2:]
            with contextlib.suppress(UserError):
                job = await job_urls.find_job(self.services, token, purpose)
                self.note(purpose, f"{job.name}#{job.id}")
                if purpose == "ping":
                    await pings.receive(self.services, job, "success", text=TEXT.encode())
                else:
                    delivery = start_urls.Delivery(TEXT.encode(), TEXT, None, "")
                    await start_urls.start(self.services, Actor(name="", scopes=()), job, delivery)

    @request(1)
    async def hold_or_release(self):
        held = await holds.list_all(self.services, self.user)
        if held:
            await holds.release(self.services, self.user, held[0].id, "skip")
        else:
            await holds.add(self.services, self.user, "job", (await self.job()).id, reason=TEXT)

    @request(1)
    async def change_a_project(self):
        name, project = self.random.choice(("shop", "payroll", "other")), self.shop
        way = self.random.choice(("create", "delete", "rename it", "rename the other"))
        self.note(way, name)
        if way == "create":
            await projects.create(self.services, self.user, name, TEXT)
        elif way == "delete":
            await projects.delete(self.services, self.user, project.id)
        else:
            key = (project if way == "rename it" else self.project).id
            await projects.change(self.services, self.user, key, name=name, description=TEXT)
