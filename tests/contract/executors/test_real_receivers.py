"""Callbacks to healthy servers that close the connections which Everbell reuses."""

import asyncio
import contextlib
import shutil
import socket
import subprocess
import sys

import pytest

from everbell.domain.jobs.actions import HttpAction
from support.contracts.executor_contract import ListSink, assignment
from support.processes.free_ports import free_port
from support.processes.nodes import until
from support.requirements import PROGRAM_PATH

CALLS = 100
APPLICATION = """
def application(environ, start_response):
    environ["wsgi.input"].read()
    with open("calls", "a") as calls:
        print(environ["HTTP_EVERBELL_TOKEN"], file=calls)
    start_response("200 OK", [("Content-Length", "2")])
    return [b"ok"]
"""
NGINX = """
daemon off; master_process off; pid pid;
events {{}}
http {{
  client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .;
  uwsgi_temp_path .; scgi_temp_path .;
  log_format tokens $http_everbell_token;
  access_log calls tokens;
  keepalive_timeout {keep_alive};
  server {{ listen 127.0.0.1:{port}; return 200 ok; }}
}}
"""


@contextlib.contextmanager
def serving(command, directory, port):
    program = shutil.which(command[0], path=PROGRAM_PATH)
    with subprocess.Popen([program, *command[1:]], cwd=directory) as process:
        try:
            until(lambda: not socket.create_connection(("127.0.0.1", port)).close(), 30, program)
            yield f"http://127.0.0.1:{port}/"
        finally:
            process.kill()


def uwsgi(directory):
    port = free_port()
    (directory / "app.py").write_text(APPLICATION)
    command = [
        f"{sys.prefix}/bin/pyuwsgi",
        "--http-socket",
        f"127.0.0.1:{port}",
        "--wsgi-file",
        "app.py",
    ]
    return serving(command, directory, port)


def nginx(directory, keep_alive):
    port = free_port()
    (directory / "conf").write_text(NGINX.format(port=port, keep_alive=keep_alive))
    return serving(["nginx", "-p", directory, "-c", "conf", "-e", "stderr"], directory, port)


async def assert_each_call_arrives_once(http, url, log, *, pause_s):
    for token in range(CALLS):
        work = assignment(HttpAction(url=url), token=token)
        outcome = await http.run(work, asyncio.Event(), ListSink())
        assert outcome.state == "succeeded", outcome.error
        await asyncio.sleep(pause_s)
    tokens = [str(token) for token in range(CALLS)]
    until(lambda: log.read_text().split() == tokens, 30, "each call once in the log")


@pytest.mark.system
async def test_uwsgi_closes_each_connection_without_saying_so(http, tmp_path):
    with uwsgi(tmp_path) as url:
        await assert_each_call_arrives_once(http, url, tmp_path / "calls", pause_s=0)


@pytest.mark.requires("nginx")
async def test_nginx_closes_an_idle_connection_just_as_the_next_call_is_due(http, tmp_path):
    with nginx(tmp_path, keep_alive="5ms") as url:
        await assert_each_call_arrives_once(http, url, tmp_path / "calls", pause_s=0.005)
