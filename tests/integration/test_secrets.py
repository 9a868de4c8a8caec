"""A job on a real node receives its secrets, and no output, log or file reveals their values.

`node.secret()` stores the secret `A` with the value "swordfish/&é", and jobs refer to it as
`${secret.A}`. Output shows `***` instead. Values with "marlin" are confidential too.
"""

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
from everbell.domain.jobs.actions import CommandAction, HttpAction, PythonAction, ScriptAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Retry
from everbell.domain.run import RunKey
from everbell.domain.runs.states import FINAL
from everbell.engine.base.dependencies import NodeDependencies
from everbell.engine.cluster.heartbeat import Identity
from everbell.engine.node import NodeEngine
from everbell.executors.output import BoundedSink
from everbell.executors.registry import build_executors
from everbell.ports.store import NewJob, NewRun
from everbell.shapes.job_draft import Draft
from everbell.stores.postgres import PostgresStore
from everbell.stores.sqlite import SqliteStore
from everbell.system import SystemClock, SystemEntropy
from everbell.telemetry.load import SystemLoad
from everbell.telemetry.logs import set_up
from everbell.usecases import secrets
from everbell.usecases.context import LOCAL, Services
from everbell.usecases.jobs import jobs
from everbell.usecases.projects import projects
from support.eventually import eventually

pytestmark = pytest.mark.e2e
KEY = b"k" * 32
VALUE = "swordfish/&é"
"""It has characters that URLs escape, so the tests search for its plain part, "swordfish"."""
DEFAULT_PROJECT = 1
ECHO_SECRET = CommandAction(argv=("echo", "${secret.A}"))
SECRET_HEADER = {"x-key": "${secret.A}"}


def shout(word):
    logging.getLogger("app").warning("logged %s", word)
    raise ValueError(f"failed with {word}")


@pytest.fixture
async def target():
    """The URL of a server that echoes each request, and its list of (request, echoed text).

    The path ``/away`` redirects to `localhost`, which is the same server under another host name.
    """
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
    """A node with real executors, and the real clock."""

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
            signals=self.engine,
        )

    async def secret(self, name="A", value=VALUE, hosts=None, **more):
        return await secrets.put(self.services, LOCAL, name, value, hosts, **more)

    async def start(self, action, project=DEFAULT_PROJECT, **more):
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
        """Wait until a run has ended. Return the run and its output."""
        async with asyncio.timeout(60):
            while (run := await self.store.get_run(key)).state not in FINAL:
                await asyncio.sleep(0.02)
        output = await self.store.read_output(key, run.attempt, 0, 1_000_000)
        return run, b"".join(chunk.data for chunk in output).decode()

    async def run(self, action, project=DEFAULT_PROJECT, **more):
        return await self.end(await self.start(action, project, **more))

    async def compare_secret(self, value, project=DEFAULT_PROJECT):
        """Return the run of a command that exits with 0 if `A` has this value, or else with 1."""
        run, _ = await self.run(CommandAction(argv=("test", "${secret.A}", "=", value)), project)
        return run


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

            run, output = await it.run(ECHO_SECRET)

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
    [(request, _)] = received
    body = await request.json()
    assert request.query["t"] == VALUE
    assert request.headers["authorization"] == "token-1"
    assert body["job"]["data"] == {"password": VALUE}
    assert output.count("***") == 3  # the echoed query, header and body
    assert "swordfish" not in output
    assert "token-1" not in output


async def test_commands_and_scripts_get_them_as_arguments_environment_and_input(node):
    await node.secret()
    print_argument_variable_and_input = 'printf "%s %s %s " "$1" "$T" "$(cat)"'
    say_same_if_argument_equals_variable = '[ "$1" = "$T" ] && echo same >&2'
    text = f"{print_argument_variable_and_input}; {say_same_if_argument_equals_variable}; exit 3"
    env = {"T": "${secret.A}"}
    command = CommandAction(argv=("sh", "-c", text, "x", "${secret.A}"), env=env)  # x is $0
    script = ScriptAction(text=text, args=("${secret.A}",), env=env)

    for action in (command, script):
        run, output = await node.run(action, data="${secret.A}")

        assert run.state == "failed"
        assert run.code == 3
        assert '*** *** "***" ' in output  # the input is JSON, so it has quotes
        assert "same\n" in output


async def test_a_stored_command_does_not_start_if_its_shell_would_interpret_a_value(node, tmp_path):
    await node.secret(value=f"marlin; touch {tmp_path}/executed")
    action = CommandAction(argv=("sh", "-c", f"touch {tmp_path}/started; true ${{secret.A}}"))

    run, _ = await node.run(action, retry=Retry(max=2))

    assert not (tmp_path / "started").exists()
    assert not (tmp_path / "executed").exists()
    assert run.state == "failed"
    assert run.attempt == 1
    assert "`A=${secret.A}` (env)" in run.error
    assert "marlin" not in run.error


async def test_a_stored_command_runs_if_its_quotes_protect_the_value(node, tmp_path):
    await node.secret(value="two words; $HOME")
    action = CommandAction(argv=("sh", "-c", f"printf %s '${{secret.A}}' > {tmp_path}/got"))

    await node.run(action)

    assert (tmp_path / "got").read_text() == "two words; $HOME"


@contextlib.contextmanager
def node_log():
    """Set up logging as a node does, and yield the stream that it writes to."""
    stream, root = io.StringIO(), logging.getLogger()
    handlers, level = root.handlers[:], root.level
    try:
        set_up(Log(format="text"), stream=stream)
        yield stream
    finally:
        root.handlers[:] = handlers
        root.setLevel(level)


async def test_errors_and_log_lines_do_not_show_them(node):
    await node.secret()
    logs_and_raises = PythonAction(function="app:shout", app="app", args=("${secret.A}",))

    with node_log() as log:
        run, output = await node.run(logs_and_raises)

    assert run.state == "failed"
    assert run.error == "ValueError: failed with ***"
    assert node.tracer.errors == [run.error]
    assert "logged ***" in output
    assert "ValueError: failed with ***" in output
    assert "logged ***" in log.getvalue()
    assert "swordfish" not in output + log.getvalue()


async def test_a_secret_that_is_not_there_fails_the_run_with_its_name(node):
    run, _ = await node.run(ECHO_SECRET)

    assert run.state == "failed"
    assert run.reason == "refused"
    assert run.error == "there is no secret 'A' in project 'default'"


async def test_each_project_gets_only_its_own_secret(node):
    await node.secret()
    other = await projects.create(node.services, LOCAL, "other")

    # The other project can't use the secret of the default project.
    run, _ = await node.run(ECHO_SECRET, other.id)
    assert run.error == "there is no secret 'A' in project 'other'"

    # Once it has a secret with the same name, each project gets its own value.
    await node.secret(value="theirs", project="other")
    in_other = await node.compare_secret("theirs", other.id)
    in_default = await node.compare_secret(VALUE, DEFAULT_PROJECT)
    assert in_other.code == 0
    assert in_default.code == 0


async def test_a_limited_secret_goes_to_its_hosts_only(node, target):
    url, received = target
    other_url = url.replace("127.0.0.1", "localhost")
    await node.secret(hosts=["127.0.0.1"])

    # Even for the allowed host, a header can't carry the value's "é".
    run, _ = await node.run(HttpAction(url=f"{url}/x", headers={"x-key": "a${secret.A}"}))
    assert run.state == "failed"
    assert received == []

    # A new value keeps the secret's hosts. An ASCII value reaches the allowed host.
    await node.secret(value="plain")
    run, _ = await node.run(HttpAction(url=f"{url}/x", headers=SECRET_HEADER))
    assert run.state == "succeeded"
    assert len(received) == 1

    # Another host gets no request, whether the secret is in a header or in the data.
    in_header, _ = await node.run(HttpAction(url=f"{other_url}/x", headers=SECRET_HEADER))
    in_data, _ = await node.run(HttpAction(url=f"{other_url}/x"), data="${secret.A}")
    assert "is limited to 127.0.0.1, not localhost:" in in_header.error
    assert "is limited to 127.0.0.1" in in_data.error
    assert len(received) == 1


async def limit_secret_to_the_target(node):
    await node.secret(hosts=["127.0.0.1"])
    await node.secret(value="plain")  # keeps the hosts, and fits into a header


async def test_a_command_gets_no_limited_secret_even_if_its_check_calls_the_host(node, target):
    url, received = target
    await limit_secret_to_the_target(node)
    command = CommandAction(argv=("true",))

    as_argument, _ = await node.run(ECHO_SECRET)
    as_data_with_check, _ = await node.run(command, check=HttpAction(url=url), data="${secret.A}")

    assert "only callbacks" in as_argument.error
    assert "only callbacks" in as_data_with_check.error
    assert received == []


async def test_a_limited_secret_does_not_follow_a_redirect(node, target):
    url, received = target
    await limit_secret_to_the_target(node)

    run, _ = await node.run(HttpAction(url=f"{url}/away", headers=SECRET_HEADER))

    paths = [request.path for request, _ in received]
    assert run.state == "failed"
    assert run.code == 302
    assert paths == ["/away"]


async def test_runs_that_share_a_request_do_not_show_each_others_secrets(node, target):
    url, received = target
    await node.secret("A", "marlin-1")
    await node.secret("B", "marlin-2")
    action = HttpAction(url=f"{url}/x", batch=True)

    keys = [await node.start(action, data=f"${{secret.{name}}}") for name in "ABAB"]
    ended = [await node.end(key) for key in keys]

    with_both_values = [text for _, text in received if "marlin-1" in text and "marlin-2" in text]
    revealing_outputs = [output for _, output in ended if "marlin" in output]
    assert 2 <= len(received) <= 4  # from one request for each secret to one for each run
    assert with_both_values == []
    assert revealing_outputs == []


async def test_a_new_value_or_a_deletion_counts_from_the_next_run_on(node):
    await node.secret(value="one")
    before_rotation = await node.compare_secret("two")

    await secrets.rotate(node.services, LOCAL, "A", "two")
    after_rotation = await node.compare_secret("two")

    await secrets.delete(node.services, LOCAL, "A", force=True)
    after_deletion = await node.compare_secret("two")

    assert before_rotation.code == 1
    assert after_rotation.code == 0
    assert "no secret 'A'" in after_deletion.error


async def test_a_run_waits_for_a_database_that_is_unavailable(node, monkeypatch):
    await node.secret()
    read, failures = node.store.read_secrets, [StoreUnavailable("locked")]

    async def fail_once(*args):
        if failures:
            raise failures.pop()
        return await read(*args)

    monkeypatch.setattr(node.store, "read_secrets", fail_once)

    run, _ = await node.run(CommandAction(argv=("test", "${secret.A}")))

    assert run.state == "succeeded"
    assert failures == []


@contextlib.contextmanager
def other_key(node):
    reader = node.engine.parts.attempts._preparation._secrets
    reader._keys = (b"another key, sixteen or more",)
    yield
    reader._keys = (KEY,)


def database_bytes(directory):
    return b"".join(file.read_bytes() for file in directory.glob("everbell.db*"))


async def test_without_its_key_a_value_is_useless(node, tmp_path):
    await node.secret()

    with other_key(node):
        run, _ = await node.run(ECHO_SECRET)

    assert "secret 'A' is encrypted with another key" in run.error
    assert b"swordfish" not in database_bytes(tmp_path)


async def is_erased_soon(directory, value):
    """Return whether a value leaves the files of the running node's database within a minute."""
    with contextlib.suppress(TimeoutError):
        return await eventually(
            lambda: value not in database_bytes(directory), within_s=60, poll_s=0.02
        )
    return False


def job_with(value, name="j"):
    """Return the draft of a job that has a value in a header and in its data."""
    action = HttpAction(url="http://127.0.0.1:9/", headers={"authorization": value})
    return Draft(definition=Definition(name=name, action=action, data=f"data {value}"))


async def test_what_was_replaced_or_deleted_is_gone_from_the_files(node, tmp_path):
    [job] = await jobs.create(node.services, LOCAL, [job_with("marlin-1")])

    # An edit erases the old value. The search does find the current one.
    await jobs.change(node.services, LOCAL, job.id, lambda _: job_with("marlin-2"))
    assert await is_erased_soon(tmp_path, b"marlin-1")
    assert b"marlin-2" in database_bytes(tmp_path)

    # Deleting the job erases that one too.
    await jobs.delete(node.services, LOCAL, job.id)
    assert await is_erased_soon(tmp_path, b"marlin-2")

    # Deleting a secret erases its encrypted value.
    await node.secret()
    [stored] = await node.store.read_secrets(DEFAULT_PROJECT, ["A"])
    await secrets.delete(node.services, LOCAL, "A")
    assert await is_erased_soon(tmp_path, stored.sealed)


async def test_no_page_keeps_a_piece_of_what_was_deleted(node, tmp_path):
    # Each value repeats its word 1 to 90 times, so that the lengths vary.
    drafts = [job_with(f"marlin-{n}-" * (n * 7 % 90 + 1), f"j{n}") for n in range(200)]
    created = await jobs.create(node.services, LOCAL, drafts)

    # Shorten every third job, and delete all in an order that makes SQLite move and join pages.
    for job in created[::3]:
        await jobs.change(node.services, LOCAL, job.id, lambda job: job_with("x", job.name))
    for job in created[1::2] + created[::2]:
        await jobs.delete(node.services, LOCAL, job.id)

    assert await is_erased_soon(tmp_path, b"marlin")
