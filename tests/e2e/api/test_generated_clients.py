"""Programs that rely on the API's description, or on the types that are generated from it."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from everbell.api.table import ENDPOINTS

ROOT = Path(__file__).resolve().parents[3]
PYTHON = """
import sys
from generated import AuthenticatedClient
from generated.api.holds import holds_create
from generated.api.jobs import jobs_change, jobs_create, jobs_get, jobs_list, jobs_run
from generated.api.runs import runs_get
from generated.models import *

api = {"client": AuthenticatedClient(sys.argv[1], sys.argv[2], httpx_args={"trust_env": False})}
action = CommandAction(kind=CommandActionKind.COMMAND, argv=["true"])
new = JobIn("a", action, enabled=False, timezone="Asia/Tokyo", retry=RetryIn(2, delay="1m30s"))
job = jobs_create.sync(body=new, **api).data
[other] = jobs_create.sync(body=[JobIn("b", action)], **api).data

changed = jobs_change.sync("a", body=JobPatch(retry=RetryPatch(3)), **api).data
before, after = job.to_dict(), changed.to_dict()
assert {name for name in after if after[name] != before[name]} == {"retry", "version", "updated_at"}
assert after["retry"] == before["retry"] | {"max": 3, "delay": 90}

first = jobs_list.sync(limit=1, **api)
assert jobs_list.sync(cursor=first.page.next_, **api).data == [other]
run = jobs_run.sync("b", body=RunNow(at="2h", args=["-v"]), idempotency_key="k", **api).data
assert runs_get.sync(run.id, **api).data.input_.args == ["-v"]
assert holds_create.sync(body=HoldIn(HoldInScope.JOB, target="b"), **api).data.target_id == other.id
assert jobs_get.sync("missing", **api).status == 404
"""
TYPESCRIPT = """
import { Everbell } from './everbell.js'

const client = new Everbell()
const job = await client.jobs.create({
  name: 'a', action: { kind: 'command', argv: ['true'] },
  timeout: '5m', retry: { max: 2, delay: '5s' }, start_at: new Date()
})
const seconds: number | undefined = job.retry?.delay
await client.jobs.replace(job, job)
await client.jobs.change(job, { retry: { delay: seconds }, misfire: job.misfire, jitter: '1m' })
await client.jobs.run(job, { at: new Date() })
// @ts-expect-error
await client.jobs.change(job, { timeout: true })
"""


def run(directory, *command):
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_a_client_from_openapi_python_client_works(new_node, tmp_path):
    (tmp_path / "options.yml").write_text("post_hooks: []")
    options = "--meta none --config options.yml --output-path generated --fail-on-warning"
    generate = (sys.executable, "-m", "openapi_python_client", "generate", *options.split())
    run(tmp_path, *generate, "--path", ROOT / "docs/reference/openapi.json")
    modules = {path.stem for path in tmp_path.glob("generated/api/*/[a-z]*.py")}
    assert modules == {endpoint.name for endpoint in ENDPOINTS}
    node = new_node()
    node.start()
    url, token = f"http://127.0.0.1:{node.port}/api/v1", ":".join(node.headers.values())
    run(tmp_path, sys.executable, "-c", PYTHON, url, token)


@pytest.mark.requires("typescript")
def test_typescript_takes_durations_as_text_and_returns_numbers(tmp_path):
    shutil.copytree(ROOT / "clients/javascript", tmp_path, dirs_exist_ok=True)
    (tmp_path / "program.ts").write_text(TYPESCRIPT)
    options = "--strict --noEmit --skipDefaultLibCheck --module nodenext --target es2022 program.ts"
    run(tmp_path, ROOT / "tests/support/typescript/node_modules/.bin/tsc", *options.split())
