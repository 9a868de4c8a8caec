"""A node passes on the retry of a callback that another node of its machine has left."""

from types import SimpleNamespace

from msgspec.structs import replace

from everbell.domain.cluster.node import Node
from everbell.domain.jobs.actions import HttpAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.run import RunKey
from everbell.engine.running.lanes import LocalRun
from everbell.engine.running.other_machines import OtherMachines

CALLBACK = SimpleNamespace(
    definition=Definition(name="sync", action=HttpAction(url="https://shop.example/"))
)


def worker(node_id, host):
    return Node(
        id=node_id,
        name=node_id,
        host=host,
        pid=1,
        version="1",
        started_us=0,
        heartbeat_us=0,
        lease_until_us=6_000_000,
        state="up",
        workers=1,
        running=0,
        queued=0,
        rss_bytes=0,
        cpu_percent=0.0,
    )


def after_attempt_of_sibling(code):
    async def attempts(_key):
        return [SimpleNamespace(node="sibling", code=code)]

    clock = SimpleNamespace(now_us=lambda: 0, monotonic=lambda: 0.0)
    machines = OtherMachines(clock, SimpleNamespace(attempts=attempts), {})
    own = worker("own", "a")
    machines.on_nodes_seen([own, worker("sibling", "a"), worker("other", "b")], own)
    return machines


def queued_retry(job_id):
    run = SimpleNamespace(key=RunKey(0, job_id), attempt=2, due_us=0, crashes=0, used_retries=1)
    return LocalRun(run, 0)


async def test_a_call_without_a_response_is_passed_on():
    machines = after_attempt_of_sibling(code=None)

    assert await machines.passes_on(queued_retry(1), CALLBACK)


async def test_a_call_that_got_a_status_stays():
    machines = after_attempt_of_sibling(code=503)

    assert not await machines.passes_on(queued_retry(1), CALLBACK)


async def test_only_300_calls_per_minute_are_passed_on():
    machines = after_attempt_of_sibling(code=None)

    answers = [await machines.passes_on(queued_retry(job_id), CALLBACK) for job_id in range(301)]

    assert answers == [True] * 300 + [False]


async def test_a_call_stays_if_its_job_may_not_run_on_the_other_machine():
    machines = after_attempt_of_sibling(code=None)
    job = SimpleNamespace(definition=replace(CALLBACK.definition, run_on="host=a"))

    assert not await machines.passes_on(queued_retry(1), job)
