"""Whole nodes on virtual time: the count of undone slots, in the gauge and in a recovery."""

from everbell.bootstrap.node_api import _job_reading
from everbell.domain.jobs.policies import Misfire, Then
from everbell.telemetry.metrics import Exposition, JobReading, Metrics
from everbell.usecases.context import LOCAL, Actor
from everbell.usecases.work import undone_work
from everbell.usecases.work.search import counts
from everbell.usecases.work.selection import Cursor, WorkSelection
from support.virtual.alert_receivers import MAIL, Receivers
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

EACH = {"schedule": "* * * * *", "misfire": Misfire(policy="all")}
"""A job that owes each slot: one that fails or is skipped stays *undone* until it is retried."""
TWO_SLOTS_S = 130


def gauge(reading):
    exposition = Exposition(Metrics(), None, "1")
    exposition._jobs = reading
    samples = [sample for family in exposition._health() for sample in family.samples]
    return {
        sample.labels["kind"]: sample.value
        for sample in samples
        if sample.name == "everbell_undone_slots"
    }


async def read_after_two_bad_slots(small):
    """Return what the node reads for its metrics after two slots of four jobs."""
    await small.job("load")  # fails twice, and owes both runs because it follows `export`
    await small.job("export", then=(Then(job="load"),), **EACH)
    # `slow` takes 65 s. With a short misfire window, its second slot is skipped instead of queued.
    await small.job("slow", schedule="* * * * *", misfire=Misfire(policy="all", window_s=3600))
    await small.job("sync", schedule="* * * * *")  # fails twice, but doesn't owe each slot
    small.script = {
        ("load", "work"): [(0, FAILED)],
        ("slow", "work"): [(65, DONE)],
        ("sync", "work"): [(0, FAILED)],
    }
    await passes(TWO_SLOTS_S)
    return await _job_reading(small.cluster.lives[0].engine, small.services, Metrics())


@on_small_cluster()
async def test_the_gauge_counts_followers_and_keeps_skipped_slots_apart(small):
    reading = await read_after_two_bad_slots(small)

    assert gauge(reading) == {"failed": 2, "skipped": 1}


def test_the_gauge_is_empty_before_the_first_count():
    assert gauge(JobReading()) == {}


@on_small_cluster()
async def test_another_project_does_not_see_the_count(small):
    await read_after_two_bad_slots(small)
    stranger = Actor(name="other", scopes=("read",), project_id=99)

    count = await counts.recent_count(small.services, stranger)

    assert count.text == ""


async def fail_twice_then_work(small):
    """Let two slots of a job fail, and all later runs succeed. Return the receivers of alerts."""
    receivers = Receivers(small)
    await receivers.alert(MAIL)
    await small.job("export", **EACH)
    small.script = {("export", "work"): [(0, FAILED)]}
    await passes(TWO_SLOTS_S)
    small.script = {}
    return receivers


async def retry_failed_slots(small):
    cursor = Cursor(small.clock.now_us())
    while cursor:
        page = await undone_work.retry(
            small.services, LOCAL, WorkSelection(), cursor, include=("scheduled",)
        )
        cursor = page.next


async def recovery_mail(receivers):
    await passes(480)  # a recovery waits for the next summary
    [mail] = [text for text in receivers.texts(MAIL) if "works again" in text]
    return mail


@on_small_cluster()
async def test_a_recovery_advises_a_retry_of_undone_slots(small):
    receivers = await fail_twice_then_work(small)

    mail = await recovery_mail(receivers)

    assert "2 scheduled runs are not done" in mail
    assert "failed retry" in mail


@on_small_cluster()
async def test_a_recovery_advises_nothing_once_the_slots_were_retried(small):
    receivers = await fail_twice_then_work(small)
    await retry_failed_slots(small)

    mail = await recovery_mail(receivers)

    assert "2 scheduled runs are not done" not in mail
    assert "failed retry" not in mail
