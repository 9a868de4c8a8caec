"""One node schedules and two work, joined by Redis. No fault loses or doubles a run.

`proof` is a cluster of real nodes on PostgreSQL. Its jobs are due every second, and their targets
log each start outside of Everbell. `proof.fault` breaks nothing: it names a period in which a run
may be late or taken over.
"""

import random
import time
from collections.abc import Iterator
from statistics import median

import pytest

from everbell.domain.times import US
from support.processes.nodes import until
from support.proof.cluster import ENOUGH, Proof
from support.servers.redis_server import RedisServer

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(300)]


@pytest.fixture
def redis() -> Iterator[RedisServer]:
    server = RedisServer(password="s3cret")
    yield server
    server.close()


def start_scheduler_and_two_workers(proof: Proof, redis: RedisServer | None) -> None:
    """Start the nodes, which all serve the API, and let the jobs run for two seconds."""
    settings = {}
    if redis is not None:
        settings = {"EVERBELL_REDIS_ADDR": redis.addr, "EVERBELL_REDIS_PASSWORD": redis.password}
    for roles in ("scheduler,api", "worker,api", "worker,api"):
        proof.member(settings={**settings, "EVERBELL_NODE_ROLES": roles})
    proof.start()
    proof.create()
    time.sleep(2)


def listed(proof: Proof, resource: str) -> list[dict]:
    _, body = proof.members[0].call("GET", f"/api/v1/{resource}")
    return body["data"]


def a_node_warns_about_redis(proof: Proof) -> bool:
    return any("redis" in str(node["notes"]) for node in listed(proof, "nodes"))


def assert_no_run_was_lost_or_doubled(proof: Proof) -> None:
    """Check that every job starts again, and compare the targets' log with the stored runs.

    Each slot needs one run with an outcome, and each start needs a stored attempt. A run may start
    again only around a fault, and never if it is `at_most_once`. A failure lists each violation,
    such as `missed` or `duplicate`, and the late starts and takeovers after each named fault.
    """
    proof.judge(settle_s=3)


def assert_only_the_workers_ran_jobs(proof: Proof) -> None:
    runs = listed(proof, "runs?limit=200")
    nodes_that_ran_jobs = {run["node"] for run in runs if run["state"] == "succeeded"}
    schedulers = {node["id"] for node in listed(proof, "nodes") if "worker" not in node["roles"]}

    assert len(nodes_that_ran_jobs) >= 2, "the workers didn't share the runs"
    assert not nodes_that_ran_jobs & schedulers, "the scheduler ran a job"


@pytest.mark.deep
def test_a_redis_that_fails_in_any_way_loses_and_doubles_nothing(
    proof: Proof, redis: RedisServer
) -> None:
    start_scheduler_and_two_workers(proof, redis)

    # Redis is flushed three times, and then restarted three times.
    for disrupt in (redis.flush, redis.restart):
        pause_s = random.Random(disrupt.__name__).uniform(0.3, 1.2)
        for _ in range(3):
            with proof.fault(f"Redis, {disrupt.__name__}"):
                disrupt()
            time.sleep(pause_s)

    # While Redis is down, a node warns about it, and all nodes are still ready.
    with proof.fault("Redis down"):
        redis.kill()
        until(lambda: a_node_warns_about_redis(proof), 10, "a node warns about Redis")
        time.sleep(3)
        for member in proof.members:
            member.await_ready()
        redis.start()

    # Once Redis is back, the warning disappears.
    until(lambda: not a_node_warns_about_redis(proof), 15, "no node warns about Redis")

    # Redis keeps its connections, but doesn't respond for five seconds.
    with proof.fault("Redis frozen"):
        redis.freeze()
        time.sleep(5)
        redis.thaw()

    assert_no_run_was_lost_or_doubled(proof)
    assert_only_the_workers_ran_jobs(proof)


def test_killed_workers_and_a_killed_scheduler_lose_and_double_nothing(
    proof: Proof, redis: RedisServer
) -> None:
    start_scheduler_and_two_workers(proof, redis)
    scheduler, first_worker, second_worker = proof.members

    # Each node in turn is killed, and started again.
    for member in (first_worker, scheduler, second_worker):
        # No other node schedules, so the fault lasts until the killed one is back.
        with proof.fault(f"kill -9 of {member.name}"):
            member.kill()
            time.sleep(1.5)
            member.launch()
            member.await_ready()

    assert_no_run_was_lost_or_doubled(proof)
    assert_only_the_workers_ran_jobs(proof)


def recent_runs_are_on_time(proof: Proof) -> bool:
    """Return whether the median delay of the latest `ENOUGH` starts is below one second."""
    starts = sorted(
        (line.at_us, line.key.slot_us) for line in proof.seen() if line.kind == "start" and line.key
    )
    delays_us = [at_us - slot_us for at_us, slot_us in starts]
    return len(delays_us) >= ENOUGH and median(delays_us[-ENOUGH:]) < US


def test_without_redis_the_database_wakes_workers_up(proof: Proof) -> None:
    start_scheduler_and_two_workers(proof, redis=None)

    until(lambda: recent_runs_are_on_time(proof), 30, "most runs start within a second")

    assert_no_run_was_lost_or_doubled(proof)
    assert_only_the_workers_ran_jobs(proof)
