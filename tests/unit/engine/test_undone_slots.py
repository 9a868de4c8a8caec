"""Whole nodes on virtual time: the count of undone slots, in the gauge and in a recovery."""

import pytest

from everbell.bootstrap.node_api import _job_reading
from everbell.domain.job import Misfire, Then
from everbell.telemetry.metrics import Exposition, JobReading, Metrics
from everbell.usecases.context import LOCAL, Actor
from everbell.usecases.runs import failed_work
from everbell.usecases.runs.owed import counts
from everbell.usecases.runs.work_requests import Cursor, WorkSelection
from support.alert_receivers import MAIL, Receivers
from support.engine_bench import passes
from support.small_cluster import DONE, FAILED, on_small_cluster

EACH = {"schedule": "* * * * *", "misfire": Misfire(policy="all")}


def gauge(reading):
    exposition = Exposition(Metrics(), None, "1")
    exposition._jobs = reading
    samples = [sample for family in exposition._health() for sample in family.samples]
    return {
        sample.labels["kind"]: sample.value
        for sample in samples
        if sample.name == "everbell_undone_slots"
    }


@on_small_cluster()
async def test_the_gauge_counts_followers_and_keeps_skipped_slots_apart(small):
    await small.job("load")
    await small.job("export", then=(Then(job="load"),), **EACH)
    await small.job("slow", **EACH)
    await small.job("sync", schedule="* * * * *")
    small.script = {(name, "work"): [(0, FAILED)] for name in ("load", "sync")}
    small.script["slow", "work"] = [(65, DONE)]
    await passes(130)

    reading = await _job_reading(small.cluster.lives[0].engine, small.services, Metrics())

    assert gauge(reading) == {"failed": 2, "skipped": 1}
    assert gauge(JobReading()) == {}
    stranger = Actor(name="other", scopes=("read",), project_id=99)
    assert (await counts.recent_count(small.services, stranger)).text == ""


@pytest.mark.parametrize("is_repaired", [False, True])
@on_small_cluster()
async def test_a_recovery_advises_a_repair_only_if_something_is_left(small, is_repaired):
    receivers = Receivers(small)
    await receivers.alert(MAIL)
    await small.job("export", **EACH)
    small.script = {("export", "work"): [(0, FAILED)]}
    await passes(130)
    small.script = {}

    cursor = Cursor(small.clock.now_us()) if is_repaired else None
    while cursor:
        page = await failed_work.retry(
            small.services, LOCAL, WorkSelection(), cursor, include=("scheduled",)
        )
        cursor = page.next
    await passes(480)  # a recovery waits for the next summary

    [text] = [text for text in receivers.texts(MAIL) if "works again" in text]
    assert ("failed retry" in text) != is_repaired
    assert ("2 scheduled runs are not done" in text) != is_repaired
