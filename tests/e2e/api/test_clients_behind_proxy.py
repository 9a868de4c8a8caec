"""Each client calls a node through nginx while the node restarts."""

import asyncio
import json
import socket
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import msgspec
import pytest

from everbell.client import AnswerLost, AsyncClient, Client, JobPatch
from support.processes.free_ports import free_port
from support.processes.nodes import NodeProcess, until

pytestmark = [pytest.mark.timeout(240), pytest.mark.requires("nginx", "node")]
JAVASCRIPT_CLIENT = Path(__file__).resolve().parents[3] / "clients/javascript/everbell.js"
RETRIES = 30  # enough for the start of a node on a busy machine
NGINX_CONFIG = """
daemon off;
master_process off;
pid nginx.pid;
error_log stderr;
events {{}}
http {{
    log_format requests '$status $request_method $uri $content_length';
    access_log access.log requests;
    client_body_temp_path temporary;
    proxy_temp_path temporary;
    fastcgi_temp_path temporary;
    uwsgi_temp_path temporary;
    scgi_temp_path temporary;
    server {{
        listen 127.0.0.1:{port};
        location / {{
            proxy_pass http://127.0.0.1:{node_port};
            proxy_http_version 1.1;
            proxy_set_header Host $host;
        }}
    }}
}}
"""
JAVASCRIPT_PROGRAM = """
const { Everbell, AnswerLost } = await import(process.argv[1])
const { rejects } = await import('node:assert')
const { options, run, planned, applied } = JSON.parse(process.argv[2])
const client = new Everbell(options)
await rejects(client.failed.retry({ job: 'reminder' }), AnswerLost)
await Promise.all([
  client.jobs.delete('deleted'),
  client.jobs.disable('disabled'),
  client.jobs.change('changed', { description: 'new' }),
  client.runs.cancel(run),
  client.limits.set('mail', { most: 3 }),
  client.jobs.apply({ jobs: [planned], owner: 'plan', plan: true }),
  client.jobs.apply({ jobs: [applied], owner: 'shop' })
])
"""


class Proxy(msgspec.Struct, frozen=True, kw_only=True):
    url: str
    key: str
    secret: str
    access_log: Path

    def failed_requests(self) -> set[str]:
        """Return the different requests that have found the node down."""
        lines = self.access_log.read_text().splitlines()
        return {line for line in lines if line.startswith("502 ")}


@pytest.fixture
def node(new_node: Callable[..., NodeProcess]) -> NodeProcess:
    node = new_node()
    node.start()
    return node


@pytest.fixture
def nginx(node: NodeProcess, tmp_path: Path) -> Iterator[Proxy]:
    port = free_port()
    config = tmp_path / "nginx.conf"
    config.write_text(NGINX_CONFIG.format(port=port, node_port=node.port))

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(["nginx", "-p", str(tmp_path), "-c", str(config)]) as process:
        try:
            until(is_listening, 20, "nginx listens")
            yield Proxy(
                url=f"http://127.0.0.1:{port}",
                key=node.headers["x-api-key"],
                secret=node.headers["x-secret-key"],
                access_log=tmp_path / "access.log",
            )
        finally:
            process.terminate()


def definition(name: str) -> dict[str, Any]:
    return {"name": name, "action": {"kind": "command", "argv": ["true"]}}


def python_calls(run_id: str) -> list[Callable[[Any], Any]]:
    """Return the calls that must outlast the restart. The JavaScript program has the same."""
    return [
        lambda client: client.jobs.delete("deleted"),
        lambda client: client.jobs.disable("disabled"),
        lambda client: client.jobs.change("changed", JobPatch(description="new")),
        lambda client: client.runs.cancel(run_id),
        lambda client: client.limits.set("mail", 3),
        lambda client: client.jobs.apply([definition("only-planned")], owner="plan", plan=True),
        lambda client: client.jobs.apply([definition("applied")], owner="shop"),
    ]


def call_sync(proxy: Proxy, run_id: str) -> None:
    calls = python_calls(run_id)
    client = Client(proxy.url, proxy.key, proxy.secret, retries=RETRIES)
    with client, ThreadPoolExecutor(len(calls)) as pool:
        with pytest.raises(AnswerLost):
            client.failed.retry(job="reminder")
        futures = [pool.submit(call, client) for call in calls]
        for future in futures:
            future.result()


def call_async(proxy: Proxy, run_id: str) -> None:
    async def call_all() -> None:
        async with AsyncClient(proxy.url, proxy.key, proxy.secret, retries=RETRIES) as client:
            with pytest.raises(AnswerLost):
                await client.failed.retry(job="reminder")
            await asyncio.gather(*(call(client) for call in python_calls(run_id)))

    asyncio.run(call_all())


def call_javascript(proxy: Proxy, run_id: str) -> None:
    options = {"url": proxy.url, "apiKey": proxy.key, "apiSecret": proxy.secret, "retries": RETRIES}
    arguments = {
        "options": options,
        "run": run_id,
        "planned": definition("only-planned"),
        "applied": definition("applied"),
    }
    command = ["node", "--input-type=module", "-e", JAVASCRIPT_PROGRAM]
    subprocess.run([*command, JAVASCRIPT_CLIENT.as_uri(), json.dumps(arguments)], check=True)


@pytest.mark.parametrize("call_all", [call_sync, call_async, call_javascript])
def test_calls_that_set_a_state_outlast_a_restart(
    node: NodeProcess, nginx: Proxy, call_all: Callable[[Proxy, str], None]
) -> None:
    for name in ("deleted", "disabled", "changed", "reminder"):
        node.make("/api/v1/jobs", definition(name))
    run_id = node.make("/api/v1/jobs/reminder/runs", {"at": "2h"})["id"]
    call_count = len(python_calls(run_id)) + 1  # with `failed.retry`

    node.stop()
    with ThreadPoolExecutor(1) as pool:
        calls = pool.submit(call_all, nginx, run_id)
        until(lambda: calls.done() or len(nginx.failed_requests()) == call_count, 60, "all got 502")
        node.start()
        calls.result()

    assert nginx.access_log.read_text().count("/failed-work/retry") == 1
    with Client(nginx.url, nginx.key, nginx.secret) as client:
        jobs = {job.name: job for job in client.jobs.list()}
        assert set(jobs) == {"disabled", "changed", "reminder", "applied"}
        assert not jobs["disabled"].enabled
        assert jobs["changed"].description == "new"
        assert client.runs.get(run_id).state == "cancelled"
        assert client.limits.get("mail").most == 3
