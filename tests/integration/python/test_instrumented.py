"""The node's own requests leave no secret in the application's Sentry or OpenTelemetry."""

import os
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

import everbell

SECRET = "tok4f9a8c1e77"

SENTRY = """
import sentry_sdk

class ToFile(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        with open("exported", "ab") as file:
            file.write(envelope.serialize())

sentry_sdk.init(
    "http://key@127.0.0.1/1", transport=ToFile, traces_sample_rate=1, release="1",
    max_breadcrumbs=1000,
)

def report():
    sentry_sdk.capture_message("from the application")
    sentry_sdk.flush()
"""
# Like `opentelemetry-instrument`, this also instruments each Python that the application starts.
OPENTELEMETRY = """
import loopback_only
from opentelemetry import trace
from opentelemetry.instrumentation.aiohttp_client import AioHttpClientInstrumentor
from opentelemetry.instrumentation.requests import RequestsInstrumentor
from opentelemetry.sdk.trace import TracerProvider, export

loopback_only.install()
provider = TracerProvider()
exporter = export.ConsoleSpanExporter(out=open("exported", "a"))
provider.add_span_processor(export.SimpleSpanProcessor(exporter))
trace.set_tracer_provider(provider)
AioHttpClientInstrumentor().instrument()
RequestsInstrumentor().instrument()

def report():
    pass
"""
PROGRAM = """
import asyncio, contextvars, importlib, os, sys
import aiohttp
from everbell import Everbell
from everbell.domain.jobs.actions import HttpAction, NotifyAction
from everbell.domain.jobs.definition import Definition
from everbell.shapes.job import Draft
from everbell.usecases import secrets
from everbell.usecases.alerts import alerts
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import runs

tool = importlib.import_module(sys.argv[1])
URL = os.environ["TARGET"]
alerts.PERIOD_S = 1  # between two calls of the heartbeat's URL

def with_secret(text):
    # No variable has the secret: Sentry would get it with this program's own frames.
    return text.format(url=URL, secret=os.environ["TOKEN"])

def actions():
    return {
        "callback": HttpAction(url=URL + "/callback/${secret.HOOK}?key=${secret.HOOK}"),
        "refused": HttpAction(url=URL + "/refused/${secret.HOOK}"),
        "alert": NotifyAction(to=(with_secret("{url}/alert/{secret}"),)),
        "chat": NotifyAction(to=(with_secret("tgram://123456789:{secret}/42"),)),
    }

app = Everbell("shop", settings={
    "engine.poll": 0.1,
    "notifications.heartbeat_url": with_secret("{url}/heartbeat/{secret}"),
})

@app.job
async def fails():
    async with aiohttp.ClientSession() as session, session.get(f"{URL}/of-the-function"):
        tool.report()
    raise KeyError("no such invoice")

async def run(name, action):
    draft = Draft(definition=Definition(name=name, action=action), project="default")
    [job] = await jobs.create(app.services, app.actor, [draft])
    started = await runs.trigger(app.services, job)
    # The chat's proxy refuses each attempt, so that run doesn't end soon.
    while not (await runs.attempts(app.services, started) or await has_ended(started)):
        await asyncio.sleep(0.05)

async def has_ended(run):
    return (await runs.get(app.services, app.actor, run.id)).finished_us is not None

async def administer():
    await secrets.put(app.services, app.actor, "HOOK", with_secret("{secret}"))
    for name, action in actions().items():
        await run(name, action)

async def main():
    async with app.running():
        # These queries are not the node's, so they get their own context.
        await asyncio.create_task(administer(), context=contextvars.Context())
        await (await fails.run_now()).wait(120)
        while not os.path.exists("heartbeat"):
            await asyncio.sleep(0.05)
        tool.report()

asyncio.run(main())
"""


class Target(BaseHTTPRequestHandler):
    """Creates a file for each kind of request. As the chat's proxy, it forwards nothing."""

    def answer(self):
        self.rfile.read(int(self.headers.get("content-length", 0)))
        kind = "chat" if self.command == "CONNECT" else self.path.split("/")[1]
        (self.server.directory / kind).write_text(self.path)
        self.send_response(400 if kind in {"refused", "chat"} else 200)
        self.send_header("content-length", "0")
        self.end_headers()

    do_GET = do_POST = do_CONNECT = answer


@pytest.fixture
def target(tmp_path):
    with ThreadingHTTPServer(("127.0.0.1", 0), Target) as server:
        server.directory = tmp_path
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def exported_by(tool, directory, target, **more):
    """Run the program with a module that sets up a tool; return all that the tool has exported."""
    (directory / "shop.py").write_text(PROGRAM)
    env = {
        **os.environ,
        "PYTHONPATH": os.pathsep.join([str(directory), os.environ["PYTHONPATH"]]),
        "TARGET": target,
        "TOKEN": SECRET,
        "https_proxy": target,
        "no_proxy": "",
        **more,
    }
    command = [sys.executable, "shop.py", tool]
    ended = subprocess.run(command, cwd=directory, env=env, text=True, capture_output=True)
    assert ended.returncode == 0, ended.stderr
    for kind in ("callback", "refused", "alert", "heartbeat"):
        assert SECRET in (directory / kind).read_text()
    assert (directory / "chat").exists()
    return (directory / "exported").read_text()


def leaks(exported):
    """Return the text in front of each copy of the secret."""
    return [part[-150:] for part in exported.split(SECRET)[:-1]]


@pytest.mark.slow
def test_sentry_gets_the_requests_of_functions_but_not_of_the_node(
    tmp_path, target, postgres_server
):
    (tmp_path / "monitoring.py").write_text(SENTRY)
    more = {
        # Sentry records the parameters of queries to PostgreSQL.
        "EVERBELL_DATABASE_URL": postgres_server.url(postgres_server.migrated_database()),
        "EVERBELL_SECRET_KEY": "ab" * 32,
    }
    exported = exported_by("monitoring", tmp_path, target, **more)
    assert leaks(exported) == []
    for of_event in ("no such invoice", "from the application", "returned 400"):
        assert of_event in exported
    assert f"{target}/of-the-function" in exported


@pytest.mark.slow
@pytest.mark.system
def test_opentelemetry_gets_the_requests_of_functions_but_not_of_the_node(tmp_path, target):
    (tmp_path / "sitecustomize.py").write_text(OPENTELEMETRY)
    exported = exported_by("sitecustomize", tmp_path, target)
    assert leaks(exported) == []
    assert f"{target}/of-the-function" in exported


def test_each_session_of_the_node_is_untraced():
    source = Path(everbell.__file__).parent
    traced = set()
    for path in source.rglob("*.py"):
        text = path.read_text()
        if text.count("ClientSession(") > text.count("untraced("):
            traced.add(str(path.relative_to(source)))
    # The client's requests are the application's.
    assert traced <= {"client/aio/transport.py"}


CHILD_PROGRAM = """
import asyncio, os
from everbell import Everbell
from everbell.usecases import secrets

app = Everbell("shop", settings={"engine.poll": 0.1})

@app.job(mode="subprocess", args=["${secret.HOOK}"])
def charge(token):
    import monitoring, sentry_sdk
    try:
        raise KeyError(f"refused {token}")
    except KeyError:
        sentry_sdk.capture_exception()

async def store_secret():
    setup = Everbell("shop")
    async with setup.running():
        await secrets.put(setup.services, setup.actor, "HOOK", os.environ["TOKEN"])

async def main():
    await store_secret()
    async with app.running():
        await (await charge.run_now()).wait(120)
"""


@pytest.mark.slow
def test_the_events_of_a_subprocess_function_have_no_secrets(tmp_path):
    (tmp_path / "monitoring.py").write_text(SENTRY)
    (tmp_path / "shop.py").write_text(CHILD_PROGRAM)
    command = [sys.executable, "-c", "import asyncio, shop; asyncio.run(shop.main())"]
    env = {**os.environ, "TOKEN": SECRET}

    ended = subprocess.run(command, cwd=tmp_path, env=env, text=True, capture_output=True)

    assert ended.returncode == 0, ended.stderr
    exported = (tmp_path / "exported").read_text()
    assert leaks(exported) == []
    assert "refused ***" in exported
