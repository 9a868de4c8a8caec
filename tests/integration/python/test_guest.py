"""A node inside an application takes few connections, and loads only the code that it needs."""

import re
import subprocess
import sys

import pytest

from everbell import Everbell
from support.processes.nodes import until
from support.processes.web_servers import WebServer

pytestmark = pytest.mark.slow

OWN_PROCESS = """
import os, signal
from everbell import Everbell

app = Everbell("shop", database="memory:")

@app.job("@every 1s")
async def report():
    os.write(1, b"%d " % app.services.settings.database.connections)
    os.kill(os.getpid(), signal.SIGTERM)

app.run()
"""
WITHOUT_API = """
import sys
from everbell import Everbell

app = Everbell("shop", database="memory:")
app.start_background(delay_s=0)
assert app.wait_background(120)
print(*sys.modules)
"""
IN_MASTER = """
import sys
from everbell import Everbell

Everbell("shop").start_background()
print("loaded:", "everbell.engine.node" in sys.modules, "asyncpg" in sys.modules, flush=True)
web = print
"""


def python(program, directory):
    command = [sys.executable, "-c", program]
    return subprocess.run(command, cwd=directory, check=True, capture_output=True, text=True).stdout


@pytest.mark.parametrize(("settings", "expected"), [({}, 2), ({"database.connections": 8}, 8)])
async def test_an_application_gets_two_connections_unless_it_asks(settings, expected):
    app = Everbell("shop", database="memory:", settings=settings)
    async with app.lifespan():
        assert app.services.settings.database.connections == expected


def test_a_program_that_only_runs_jobs_keeps_eight(tmp_path):
    assert python(OWN_PROCESS, tmp_path).split()[0] == "8"


def test_the_api_and_the_dashboard_are_not_loaded_unless_they_are_mounted(tmp_path):
    modules = python(WITHOUT_API, tmp_path).split()
    assert "everbell.engine.node" in modules
    assert not {"everbell.api", "everbell.web", "jinja2", "starlette", "uvicorn"} & set(modules)


@pytest.mark.parametrize(("workers", "loaded"), [("sync", "True True"), ("gevent", "False False")])
def test_the_master_loads_the_node_unless_gevent_patches_later(workers, loaded, tmp_path):
    (tmp_path / "shop.py").write_text(IN_MASTER)
    command = f"gunicorn --preload -k {workers} --bind 127.0.0.1:{{port}} shop:web"
    with WebServer(command, tmp_path, "postgresql://127.0.0.1:1/closed") as server:
        until(lambda: re.search("loaded: .*\n", server.log()), 30, "the whole line of the master")
        assert f"loaded: {loaded}" in server.log()
