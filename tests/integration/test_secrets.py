"""Secrets through a whole node: real store, real targets, and nothing of a value left behind."""

import asyncio
import contextlib
import io
import logging
import os

import pytest
from aiohttp import web

from everbell.config.schema import Callbacks, Execution, Log, Settings
from everbell.core.attempts.functions import Functions, describe
from everbell.domain.errors import ConflictError, StoreUnavailable
from everbell.domain.job import CommandAction, Definition, HttpAction, PythonAction, ScriptAction
from everbell.domain.run import FINAL, RunKey
from everbell.engine.base.dependencies import NodeDependencies
from everbell.engine.cluster.heartbeat import Identity
from everbell.engine.node import NodeEngine
from everbell.executors.output import BoundedSink
from everbell.executors.registry import build_executors
from everbell.ports.store import NewJob, NewRun
from everbell.shapes.job import Draft
from everbell.stores.postgres import PostgresStore
from everbell.stores.sqlite import SqliteStore
from everbell.telemetry.clock import SystemClock, SystemEntropy
from everbell.telemetry.load import SystemLoad
from everbell.telemetry.logs import set_up
from everbell.usecases import secrets
from everbell.usecases.context import LOCAL, Services
from everbell.usecases.jobs import jobs
from everbell.usecases.projects import projects

pytestmark = pytest.mark.e2e
KEY = b"k" * 32
VALUE = "swordfish/&é"


def shout(word):
    logging.getLogger("app").warning("logged %s", word)
    raise ValueError(f"failed with {word}")


@pytest.fixture
async def target():
    """Answers with all that it was sent; ``/away`` redirects to another host."""
    received = []

    async def handle(request):
        text = f"{request.raw_path} {dict(request.headers)} {await request.text()}"
        received.append((request, text))
        if request.path == "/away":
            raise web.HTTPFound(f"http://localhost:{request.url.port}/caught")
        return web.Response(text=text)

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", handle)
    runner = web.AppRunner(app)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    yield f"http://127.0.0.1:{site._server.sockets[0].getsockname()[1]}", received
    await runner.cleanup()


class Tracer:
    """Keeps the errors that a tracing system would get."""

    traceparent = ""

    def __init__(self):
        self.errors = []

    def begin(self, *_):
        return self

    def end(self, _state, error, _at_us):
        self.errors.append(error)


class Node:
    def __init__(self, store):
        self.tracer = Tracer()
        self.store, self.clock = store, SystemClock()
        settings = Settings(
            execution=Execution(kill_grace=0.1), callbacks=Callbacks(batch_window=0.1)
        )
        functions = Functions()
        functions.add("app", describe("app:shout", shout))
        self.executors = build_executors(settings, self.clock, "test", functions)
        world = NodeDependencies(
            store=store,
            clock=self.clock,
            entropy=SystemEntropy(),
            load=SystemLoad(),
            executors=self.executors,
            new_sink=lambda _: BoundedSink(65536),
            secret_key=KEY,
            tracer=self.tracer,
        )
        identity = Identity(name="n", host="h", pid=os.getpid(), version="0", workers=100)
        self.engine = NodeEngine(settings, world, identity)
        self.services = Services(
            store=store,
            clock=self.clock,
            entropy=world.entropy,
            settings=settings,
            secret_key=KEY,
            checks={kind: executor.check for kind, executor in self.executors.items()},
            hints=self.engine,
        )

    async def secret(self, name="A", value=VALUE, hosts=None, **more):
        return await secrets.put(self.services, LOCAL, name, value, hosts, **more)

    async def start(self, action, project=1, **more):
        """Start a run of a new job; jobs are stored as they are, without the checks of the API."""
        name = f"j{self.clock.now_us()}"
        definition = Definition(name=name, action=action, **more)
        new = NewJob(uuid=name, project_id=project, definition=definition, next_slot_us=None)
        (job,) = await self.store.add_jobs([new], self.clock.now_us())
        now = self.clock.now_us()
        run = NewRun(
            key=RunKey(now, job.id, "t"),
            project_id=project,
            version=1,
            trigger="manual",
            due_us=now,
        )
        await self.store.enqueue(run, now)
        self.engine.run_loop.poll_now()
        return run.key

    async def end(self, key):
        async with asyncio.timeout(60):
            while (run := await self.store.get_run(key)).state not in FINAL:
                await asyncio.sleep(0.02)
        output = await self.store.read_output(key, run.attempt, 0, 1_000_000)
        return run, b"".join(chunk.data for chunk in output).decode()

    async def run(self, action, project=1, **more):
        return await self.end(await self.start(action, project, **more))


@pytest.fixture
async def node(tmp_path):
    store = await SqliteStore.open(tmp_path / "everbell.db")
    it = Node(store)
    await projects.default(it.services, LOCAL)
    await it.engine.start()
    yield it
    await it.engine.stop(1)
    for executor in it.executors.values():
        await executor.close()
    await store.close()


async def test_a_node_on_postgresql_reads_them_too(postgres_server):
    async with postgres_server.empty_store() as url:
        it = Node(await PostgresStore.open(url))
        await projects.default(it.services, LOCAL)
        await it.engine.start()
        try:
            await it.secret(hosts=[])
            run, output = await it.run(CommandAction(argv=("echo", "${secret.A}")))
            assert run.state == "succeeded"
            assert output == "***\n"
            with pytest.raises(ConflictError, match="1 job uses secret 'A'"):
                await secrets.delete(it.services, LOCAL, "A")
        finally:
            await it.engine.stop(1)
            await it.store.close()


async def test_a_callback_gets_secrets_and_its_answer_does_not_show_them(node, target):
    url, received = target
    await node.secret()
    await node.secret("T", "token-1")
    action = HttpAction(url=f"{url}/x?t=${{secret.A}}", headers={"authorization": "${secret.T}"})
    run, output = await node.run(action, data={"password": "${secret.A}"})
    assert run.state == "succeeded", run.error
    ((request, _),) = received
    assert request.query["t"] == VALUE
    assert request.headers["authorization"] == "token-1"
    assert (await request.json())["job"]["data"] == {"password": VALUE}
    assert output.count("***") == 3
    assert "swordfish" not in output
    assert "token-1" not in output


async def test_commands_and_scripts_get_them_as_arguments_environment_and_input(node):
    await node.secret()
    text = 'printf "%s %s %s " "$1" "$T" "$(cat)"; [ "$1" = "$T" ] && echo same >&2; exit 3'
    env, more = {"T": "${secret.A}"}, {"data": "${secret.A}"}
    command = CommandAction(argv=("sh", "-c", text, "x", "${secret.A}"), env=env)
    for action in (command, ScriptAction(text=text, args=("${secret.A}",), env=env)):
        run, output = await node.run(action, **more)
        assert run.state == "failed"
        assert run.code == 3
        assert '*** *** "***" ' in output
        assert "same\n" in output


async def test_errors_and_log_lines_do_not_show_them(node):
    sink, root = io.StringIO(), logging.getLogger()
    before, level = root.handlers[:], root.level
    await node.secret()
    try:
        set_up(Log(format="text"), stream=sink)
        action = PythonAction(function="app:shout", app="app", args=("${secret.A}",))
        run, output = await node.run(action)
    finally:
        root.handlers[:] = before
        root.setLevel(level)
    assert run.state == "failed"
    assert run.error == "ValueError: failed with ***"
    assert node.tracer.errors == [run.error]
    assert "logged ***" in output
    assert "ValueError: failed with ***" in output
    assert "logged ***" in sink.getvalue()
    assert "swordfish" not in output + sink.getvalue()


async def test_a_secret_that_is_not_there_fails_the_run_with_its_name(node):
    run, _ = await node.run(CommandAction(argv=("echo", "${secret.A}")))
    assert run.state == "failed"
    assert run.reason == "refused"
    assert run.error == "there is no secret 'A' in project 'default'"


async def test_another_project_has_no_way_to_a_secret(node):
    await node.secret()
    other = await projects.create(node.services, LOCAL, "other")
    action = CommandAction(argv=("echo", "${secret.A}"))
    run, _ = await node.run(action, other.id)
    assert run.error == "there is no secret 'A' in project 'other'"
    await node.secret(value="theirs", project="other")
    for project, value in ((other.id, "theirs"), (1, VALUE)):
        same = CommandAction(argv=("test", "${secret.A}", "=", value))
        assert (await node.run(same, project))[0].code == 0


async def test_a_limited_secret_goes_to_its_hosts_only(node, target):
    url, received = target
    await node.secret(hosts=["127.0.0.1"])
    headers = {"x-key": "${secret.A}"}
    run, _ = await node.run(HttpAction(url=f"{url}/x", headers={"x-key": "a${secret.A}"}))
    assert "printable ASCII" in run.error or run.state == "failed"  # é does not go into a header
    await node.secret(value="plain")
    assert (await node.run(HttpAction(url=f"{url}/x", headers=headers)))[0].state == "succeeded"
    assert len(received) == 1
    other = url.replace("127.0.0.1", "localhost")
    run, _ = await node.run(HttpAction(url=f"{other}/x", headers=headers))
    assert "is limited to 127.0.0.1, not localhost:" in run.error
    run, _ = await node.run(HttpAction(url=f"{other}/x"), data="${secret.A}")
    assert "is limited to 127.0.0.1" in run.error
    run, _ = await node.run(CommandAction(argv=("echo", "${secret.A}")))
    assert "only callbacks" in run.error
    run, _ = await node.run(
        CommandAction(argv=("true",)), check=HttpAction(url=url), data="${secret.A}"
    )
    assert "only callbacks" in run.error
    assert len(received) == 1
    run, _ = await node.run(HttpAction(url=f"{url}/away", headers=headers))
    assert run.state == "failed"
    assert run.code == 302
    assert [request.path for request, _ in received] == ["/x", "/away"], (
        "redirects are not followed"
    )


async def test_runs_that_share_a_request_do_not_show_each_others_secrets(node, target):
    url, received = target
    await node.secret("A", "marlin-1")
    await node.secret("B", "marlin-2")
    action = HttpAction(url=f"{url}/x", batch=True)
    keys = [await node.start(action, data=f"${{secret.{name}}}") for name in "ABAB"]
    outputs = [(await node.end(key))[1] for key in keys]
    assert 2 <= len(received) <= 4
    assert not any("marlin-1" in text and "marlin-2" in text for _, text in received)
    assert not any("marlin" in output for output in outputs)


async def test_a_new_value_counts_from_the_next_run_on(node):
    action = CommandAction(argv=("test", "${secret.A}", "=", "two"))
    await node.secret(value="one")
    assert (await node.run(action))[0].code == 1
    await secrets.rotate(node.services, LOCAL, "A", "two")
    assert (await node.run(action))[0].code == 0
    await secrets.delete(node.services, LOCAL, "A", force=True)
    assert "no secret 'A'" in (await node.run(action))[0].error


async def test_a_run_waits_for_a_database_that_is_unavailable(node, monkeypatch):
    await node.secret()
    read, failures = node.store.read_secrets, [StoreUnavailable("locked")]

    async def unsteady(*args):
        if failures:
            raise failures.pop()
        return await read(*args)

    monkeypatch.setattr(node.store, "read_secrets", unsteady)
    run, _ = await node.run(CommandAction(argv=("test", "${secret.A}")))
    assert run.state == "succeeded"
    assert failures == []


@contextlib.contextmanager
def other_key(node):
    reader = node.engine.parts.attempts._preparation._secrets
    reader._keys = (b"another key, sixteen or more",)
    yield
    reader._keys = (KEY,)


async def test_without_its_key_a_value_is_useless(node, tmp_path):
    await node.secret()
    with other_key(node):
        run, _ = await node.run(CommandAction(argv=("echo", "${secret.A}")))
    assert "secret 'A' is encrypted with another key" in run.error
    files = b"".join(file.read_bytes() for file in tmp_path.glob("everbell.db*"))
    assert b"swordfish" not in files


async def gone(directory, *words):
    """Wait until the files of the database hold none of the words; a node is using them."""
    left = words
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(60):
            while left:
                data = b"".join(file.read_bytes() for file in directory.glob("everbell.db*"))
                left = [word for word in words if word in data]
                await asyncio.sleep(0.02)
    assert not left


def with_header(value, name="j"):
    action = HttpAction(url="http://127.0.0.1:9/", headers={"authorization": value})
    return Draft(definition=Definition(name=name, action=action, data=f"data {value}"))


async def test_what_was_replaced_or_deleted_is_gone_from_the_files(node, tmp_path):
    (job,) = await jobs.create(node.services, LOCAL, [with_header("marlin-1")])
    await jobs.change(node.services, LOCAL, job.id, lambda _: with_header("marlin-2"))
    await gone(tmp_path, b"marlin-1")
    assert b"marlin-2" in b"".join(file.read_bytes() for file in tmp_path.glob("everbell.db*"))
    await jobs.delete(node.services, LOCAL, job.id)
    await gone(tmp_path, b"marlin-2")
    await node.secret()
    (stored,) = await node.store.read_secrets(1, ["A"])
    await secrets.delete(node.services, LOCAL, "A")
    await gone(tmp_path, stored.sealed)


async def test_no_page_keeps_a_piece_of_what_was_deleted(node, tmp_path):
    """Values of all lengths, deleted in an order that moves and joins pages."""
    drafts = [with_header(f"marlin-{at}-" * (at * 7 % 90 + 1), f"j{at}") for at in range(200)]
    made = await jobs.create(node.services, LOCAL, drafts)
    for job in made[::3]:
        await jobs.change(node.services, LOCAL, job.id, lambda job: with_header("x", job.name))
    for job in made[1::2] + made[::2]:
        await jobs.delete(node.services, LOCAL, job.id)
    await gone(tmp_path, b"marlin")
