"""Nodes that schedule and nodes that work, joined by Redis: it is broken, and nothing is lost."""

from __future__ import annotations

import random
import time
from collections.abc import Iterator
from statistics import median

import pytest

from everbell.domain.job import US
from support.processes.nodes import until
from support.proof.cluster import ENOUGH, Proof
from support.servers.redis_server import RedisServer

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(300)]


@pytest.fixture
def redis() -> Iterator[RedisServer]:
    made = RedisServer(password="s3cret")
    yield made
    made.close()


def split(proof: Proof, redis: RedisServer | None) -> None:
    """One node schedules, two work; all answer the API."""
    named = {}
    if redis is not None:
        named = {"EVERBELL_REDIS_ADDR": redis.addr, "EVERBELL_REDIS_PASSWORD": redis.password}
    for roles in ("scheduler,api", "worker,api", "worker,api"):
        proof.member(settings={**named, "EVERBELL_NODE_ROLES": roles})
    proof.start()
    proof.create()
    time.sleep(2)


def judge(proof: Proof) -> None:
    proof.judge(settle_s=3)
    workers = {run["node"] for run in _runs(proof) if run["state"] == "succeeded"}
    schedulers = {node["id"] for node in _nodes(proof) if "worker" not in node["roles"]}
    assert len(workers) >= 2
    assert not workers & schedulers


def _runs(proof: Proof) -> list[dict]:
    return proof.members[0].call("GET", "/api/v1/runs?limit=200")[1]["data"]


def _nodes(proof: Proof) -> list[dict]:
    return proof.members[0].call("GET", "/api/v1/nodes")[1]["data"]


def test_a_redis_that_fails_in_any_way_loses_and_doubles_nothing(
    proof: Proof, redis: RedisServer
) -> None:
    split(proof, redis)
    for how in (redis.flush, redis.restart):
        for _ in range(3):
            with proof.fault(f"Redis, {how.__name__}"):
                how()
            time.sleep(random.Random(how.__name__).uniform(0.3, 1.2))
    with proof.fault("Redis away"):
        redis.kill()
        until(lambda: any("redis" in str(node["notes"]) for node in _nodes(proof)), 10, "reported")
        time.sleep(3)
        for member in proof.members:
            member.await_ready()
        redis.start()
    until(lambda: not any("redis" in str(n["notes"]) for n in _nodes(proof)), 15, "taken back")
    with proof.fault("Redis frozen"):
        redis.freeze()
        time.sleep(5)
        redis.thaw()
    judge(proof)


def test_killed_workers_and_a_killed_scheduler_lose_and_double_nothing(
    proof: Proof, redis: RedisServer
) -> None:
    split(proof, redis)
    for number in (1, 0, 2):
        member = proof.members[number]
        # No other node schedules, so the fault lasts until the killed one is back.
        with proof.fault(f"kill -9 of {member.name}"):
            member.kill()
            time.sleep(1.5)
            member.launch()
            member.await_ready()
    judge(proof)


def test_without_redis_the_database_wakes_workers_up(proof: Proof) -> None:
    split(proof, None)

    def is_on_time() -> bool:
        starts = sorted(
            (one.at_us, one.key.slot_us) for one in proof.seen() if one.kind == "start" and one.key
        )
        late_us = [at_us - slot_us for at_us, slot_us in starts]
        return len(late_us) >= ENOUGH and median(late_us[-ENOUGH:]) < US

    until(is_on_time, 30, "most runs start within a second")
    judge(proof)
