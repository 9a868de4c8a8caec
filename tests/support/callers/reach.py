"""Jobs and requests for tests of the rights over a job."""

from urllib.parse import urlsplit

from everbell.core.pipelines.chains import followers
from support.virtual.engine_bench import make_run

HOOK = {"kind": "http", "url": "http://example.com/hook", "headers": {"x-token": "t0ps3cret"}}
COMMAND = {"kind": "command", "argv": ["load"], "env": {"KEY": "t0ps3cret"}}
EXTERNAL = {"kind": "external"}
OPERATOR = ["read", "run", "write"]


def then(*names):
    return [{"job": name} for name in names]


async def create(client, name, action, **fields):
    made = await client.post("/jobs", {"name": name, "action": action, **fields})
    assert made.status == 201, made.text
    return made.data


async def stored(world, name):
    return await world.store.get_job((await world.local.get(f"/jobs/{name}")).data["id"])


async def started_after(world, name):
    """Return the names of the jobs that start when a run of this one succeeds."""
    job = await stored(world, name)
    runs = await followers(world.store, make_run(job.id), job, "succeeded", 0)
    return [(await world.store.get_job(run.key.job_id)).name for run in runs]


async def works(world, url):
    return (await world.anyone.post(urlsplit(url).path, {})).status != 404
