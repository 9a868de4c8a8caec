"""Programs that rely on the API's description, or on the types that are generated from it.

Each test has a program with its checks. The Python program runs in its own process against a real
node, and imports the generated client. The TypeScript program is only type-checked.
"""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from everbell.api.table import ENDPOINTS

ROOT = Path(__file__).resolve().parents[3]
PYTHON_PROGRAM = """
import sys
from generated import AuthenticatedClient
from generated.api.holds import holds_create
from generated.api.jobs import jobs_change, jobs_create, jobs_get, jobs_list, jobs_run
from generated.api.runs import runs_get
from generated.models import *

_, url, token = sys.argv
client = AuthenticatedClient(url, token, httpx_args={"trust_env": False})
action = CommandAction(kind=CommandActionKind.COMMAND, argv=["true"])

# The same operation creates one job, or a list of jobs.
retry = RetryIn(2, delay="1m30s")
new_a = JobIn("a", action, enabled=False, timezone="Asia/Tokyo", retry=retry)
job_a = jobs_create.sync(client=client, body=new_a).data
[job_b] = jobs_create.sync(client=client, body=[JobIn("b", action)]).data

# A patch of the number of retries resets no other field to its default.
patched = jobs_change.sync("a", client=client, body=JobPatch(retry=RetryPatch(3))).data
before, after = job_a.to_dict(), patched.to_dict()
changed_fields = {name for name in after if after[name] != before[name]}
assert changed_fields == {"retry", "version", "updated_at"}
assert after["retry"] == before["retry"] | {"max": 3, "delay": 90}  # 1m30s in seconds

# The cursor of the first page leads to the second job.
first_page = jobs_list.sync(client=client, limit=1)
second_page = jobs_list.sync(client=client, cursor=first_page.page.next_)
assert second_page.data == [job_b]

# A deferred run keeps its arguments.
in_two_hours = RunNow(at="2h", args=["-v"])
requested = jobs_run.sync("b", client=client, body=in_two_hours, idempotency_key="k").data
stored = runs_get.sync(requested.id, client=client).data
assert stored.input_.args == ["-v"]

# A hold takes the name of a job, and returns its id.
hold = holds_create.sync(client=client, body=HoldIn(HoldInScope.JOB, target="b")).data
assert hold.target_id == job_b.id

# An error is returned as an object with its status.
problem = jobs_get.sync("missing", client=client)
assert problem.status == 404
"""
TYPESCRIPT_PROGRAM = """
import { Everbell } from './everbell.js'

const client = new Everbell()

// A request may have durations as strings, and a time as a Date.
const job = await client.jobs.create({
  name: 'a', action: { kind: 'command', argv: ['true'] },
  timeout: '5m', retry: { max: 2, delay: '5s' }, start_at: new Date()
})

// A response has durations as numbers.
const seconds: number | undefined = job.retry?.delay

// Values from a response are valid in a request, also beside strings and Dates.
await client.jobs.replace(job, job)
await client.jobs.change(job, { retry: { delay: seconds }, misfire: job.misfire, jitter: '1m' })
await client.jobs.run(job, { at: new Date() })

// A boolean is not a valid duration.
// @ts-expect-error
await client.jobs.change(job, { timeout: true })
"""


def assert_succeeds(directory, *command):
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.deep
def test_a_generated_python_client_has_every_endpoint_and_can_manage_jobs(new_node, tmp_path):
    # openapi-python-client generates the package `generated`, without a warning.
    (tmp_path / "options.yml").write_text("post_hooks: []")
    options = "--meta none --config options.yml --output-path generated --fail-on-warning"
    generate = (sys.executable, "-m", "openapi_python_client", "generate", *options.split())
    assert_succeeds(tmp_path, *generate, "--path", ROOT / "docs/reference/openapi.json")

    # The package has one module for each endpoint.
    module_names = {path.stem for path in tmp_path.glob("generated/api/*/[a-z]*.py")}
    endpoint_names = {endpoint.name for endpoint in ENDPOINTS}
    assert module_names == endpoint_names

    # The program passes its checks against a node. If one fails, the traceback shows its line.
    node = new_node()
    node.start()
    url = f"http://127.0.0.1:{node.port}/api/v1"
    token = ":".join(node.headers.values())  # KEY:SECRET
    (tmp_path / "program.py").write_text(PYTHON_PROGRAM)
    assert_succeeds(tmp_path, sys.executable, "program.py", url, token)


@pytest.mark.requires("typescript")
def test_typescript_takes_durations_as_text_and_returns_numbers(tmp_path):
    shutil.copytree(ROOT / "clients/javascript", tmp_path, dirs_exist_ok=True)
    (tmp_path / "program.ts").write_text(TYPESCRIPT_PROGRAM)
    compiler = ROOT / "tests/support/typescript/node_modules/.bin/tsc"
    options = "--strict --noEmit --skipDefaultLibCheck --module nodenext --target es2022 program.ts"

    assert_succeeds(tmp_path, compiler, *options.split())
