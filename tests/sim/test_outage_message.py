"""After an outage, an alert sends one message about all late and missed runs.

The cluster starts at 08:00. Its nodes are down from 08:01 to 11:31, unless a test says otherwise.
"""

import asyncio
import contextlib

import pytest
from msgspec.structs import replace

from everbell.domain.cluster.formats import OLDEST_NODE_FORMAT
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Misfire, Retry
from everbell.domain.times import HOUR_US
from everbell.shapes.job_draft import Draft
from everbell.usecases.alerts.alerts import watch
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.projects import projects
from everbell.usecases.runs import future_runs
from support.virtual.alert_receivers import MAIL, A, Receivers
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import FAILED, WORK, on_small_cluster

HOURLY = "0 * * * *"
OUTAGE_S = 3.5 * 3600
SUMMARY_S = 400
"""By then, a further message would have arrived."""
TITLE = "No node ran for 3 h 30 min"


async def with_alert(small, **given):
    receivers = Receivers(small)
    await receivers.alert(MAIL, A, **given)
    return receivers


async def outage(small, receivers, seconds=OUTAGE_S, *, nodes=1, crash=False):
    await passes(60)
    for life in list(small.cluster.lives.values()):
        if crash:
            small.cluster.crash(life, "power")
        else:
            await small.cluster.stop(life, 1)
    await passes(seconds)
    for slot in range(nodes):
        receivers.connect(small.boot(slot))


async def watched(small, seconds=SUMMARY_S):
    """Let time pass, with the periodic checks of a node."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await watch(small.services, lambda: True, None)


def lines_of(text):
    return [" ".join(line.split()) for line in text.splitlines()]


@pytest.mark.parametrize("crash", [False, True])
@on_small_cluster()
async def test_one_message_says_what_catches_up_and_what_wont_run(small, crash):
    receivers = await with_alert(small)
    await small.job("sync", schedule=HOURLY)
    await small.job("export", schedule=HOURLY, misfire=Misfire(policy="all"))
    await small.job("restart", schedule="0 9 * * *", misfire=Misfire(policy="skip"))
    await small.job("evening", schedule="0 20 * * *")

    await outage(small, receivers, crash=crash)
    await watched(small)

    assert receivers.titles(MAIL) == [f"{TITLE}: 2 jobs catch up, 2 jobs missed runs"]
    [text] = receivers.texts(MAIL)
    project, start, end, *listed = lines_of(text)[2:8]
    assert project == "Project default"
    assert start.startswith("From ") and " 08:01:0" in start
    assert end.startswith("To ") and " 11:31:0" in end
    assert listed == [
        "restart 1 run won't run",
        "sync catches up 1 run; 2 runs won't run",
        "export catches up 3 runs",
    ]
    assert receivers.events == [("restart", "missed"), ("sync", "missed"), ("export", "late")]


@on_small_cluster()
async def test_a_job_that_only_missed_runs_of_the_outage_does_not_work_again(small):
    receivers = await with_alert(small)
    await small.job("restart", schedule="0,50 9,11 * * *", misfire=Misfire(policy="skip"))

    await outage(small, receivers)
    await watched(small, 20 * 60 + SUMMARY_S)

    assert [name for name, _ in small.begun] == ["restart"]
    assert receivers.titles(MAIL) == [f"{TITLE}: 1 job missed runs"]


@on_small_cluster()
async def test_the_failure_of_a_catch_up_follows_the_message(small):
    receivers = await with_alert(small)
    await small.job("sync", schedule=HOURLY, retry=Retry(max=0))
    small.script["sync", "work"] = [(0, FAILED)]

    await outage(small, receivers)
    await watched(small, 60)

    assert [title.partition(":")[0] for title in receivers.titles(MAIL)] == [TITLE, "sync failed"]


@on_small_cluster(nodes=2)
async def test_two_nodes_that_start_together_send_one_message(small):
    receivers = await with_alert(small)
    await small.job("sync", schedule=HOURLY)

    await outage(small, receivers, nodes=2)
    await watched(small)

    assert len(receivers.titles(MAIL)) == 1


@on_small_cluster()
async def test_another_restart_repeats_nothing(small):
    receivers = await with_alert(small)
    await small.job("sync", schedule=HOURLY)

    await outage(small, receivers)
    await outage(small, receivers, 240)
    await watched(small)

    assert len(receivers.titles(MAIL)) == 1


@on_small_cluster()
async def test_an_alert_hears_nothing_of_jobs_that_it_does_not_cover(small):
    receivers = await with_alert(small, tags=("!noisy",))
    await small.job("sync", schedule=HOURLY, tags=("noisy",))
    other = await projects.create(small.services, LOCAL, "other")
    draft = Draft(
        definition=Definition(name="theirs", action=WORK, schedule=HOURLY), project=other.id
    )
    await jobs.create(small.services, LOCAL, [draft])

    await outage(small, receivers)
    await watched(small)

    assert receivers.received == []


@on_small_cluster()
async def test_the_message_waits_for_the_end_of_quiet_hours(small):
    receivers = await with_alert(small, quiet="11:00-11:35")
    await small.job("sync", schedule=HOURLY)

    await outage(small, receivers)
    await watched(small, 200)
    during_quiet_hours = receivers.titles(MAIL)
    await watched(small, 60)

    assert during_quiet_hours == []
    assert len(receivers.titles(MAIL)) == 1


@on_small_cluster()
async def test_missed_runs_are_reported_one_by_one_if_a_node_of_2_0_may_return(small):
    receivers = await with_alert(small)
    await small.job("sync", schedule=HOURLY)
    [node] = await small.store.list_nodes()
    await small.store.heartbeat(replace(node, id="old", name="old", format=OLDEST_NODE_FORMAT))

    await outage(small, receivers)
    await passes(10)

    assert receivers.titles(MAIL) == ["sync missed 2 runs"]


@on_small_cluster()
async def test_a_job_whose_machine_stays_away_is_named(small):
    receivers = await with_alert(small)
    await small.job("render", schedule=HOURLY, run_on="gpu")

    await outage(small, receivers)
    await watched(small, 30)

    assert receivers.titles(MAIL) == [f"{TITLE}: 1 job waits for a machine"]
    assert receivers.events == [("render", "late")]


@on_small_cluster()
async def test_a_failure_does_not_wait_for_the_machine_of_another_job(small):
    receivers = await with_alert(small)
    await small.job("render", schedule=HOURLY, run_on="gpu")
    await small.job("sync", schedule=HOURLY, retry=Retry(max=0))
    small.script["sync", "work"] = [(0, FAILED)]

    await outage(small, receivers)
    await watched(small, 40)

    assert receivers.titles(MAIL)[-1].startswith("sync failed")


@on_small_cluster()
async def test_an_alert_without_late_hears_nothing_of_a_run_that_catches_up(small):
    receivers = await with_alert(small, on=("failure", "missed"))
    await small.job("sync", schedule="3 8 * * *")

    await outage(small, receivers, 900)
    await watched(small)

    assert receivers.received == []


@on_small_cluster()
async def test_a_start_with_a_clock_that_is_ahead_silences_no_later_alert(small):
    receivers = await with_alert(small)
    small.clock.jump = small.cluster.jump
    await passes(60)
    for life in list(small.cluster.lives.values()):
        await small.cluster.stop(life, 1)
    small.cluster.jump[0] += 2 * HOUR_US
    receivers.connect(small.boot(0))
    await passes(40)
    small.cluster.jump[0] -= 2 * HOUR_US
    await passes(30)
    await small.job("render", schedule="4 8 * * *", run_on="gpu")

    await watched(small, 600)

    assert ("render", "late") in receivers.events


@on_small_cluster()
async def test_a_reboot_that_makes_no_run_late_sends_nothing(small):
    receivers = await with_alert(small)
    await small.job("sync", schedule="3 8 * * *")

    await outage(small, receivers, 200)
    await watched(small)

    assert receivers.received == []


@on_small_cluster()
async def test_the_waiting_run_of_a_retired_job_does_not_catch_up(small):
    receivers = await with_alert(small)
    await small.job("sync", schedule=HOURLY)
    remind = await small.job("remind")
    await future_runs.run_at(small.services, LOCAL, remind, small.clock.now_us() + HOUR_US)
    await jobs.set_retired(small.services, LOCAL, remind, is_retired=True)

    await outage(small, receivers)
    await watched(small)

    [text] = receivers.texts(MAIL)
    assert "sync" in text
    assert "remind" not in text
