"""`why` is complete about runs that wait for other jobs. The virtual clock starts at 08:00:00."""

from everbell.domain.jobs.policies import Needs
from everbell.usecases.ledger import run_state
from everbell.usecases.ledger.explain_run import why
from support.virtual.receivers import HEALTHY, SICK, call, with_receivers

DAILY = "6 0 8 * * *"


async def waiting_report(world):
    await world.job("extract", call(SICK, "hangs"), schedule=DAILY)
    report = await world.job(
        "report", call(HEALTHY, "ok"), schedule=DAILY, needs=Needs(jobs=("extract",))
    )
    await world.clock.sleep(8)
    return await world.store.get_job(report.id)


@with_receivers()
async def test_a_later_run_does_not_hide_one_that_still_waits(world):
    report = await waiting_report(world)
    [waiting] = await world.ledger(report)
    await world.request(report)
    await world.clock.sleep(2)

    answer = await why(world.services, report)

    assert answer.verdict.state == "succeeded"
    assert f"run {waiting.id} still waits for `extract`" in "\n".join(map(str, answer.facts))


@with_receivers()
async def test_a_wait_that_ends_between_two_reads_leaves_a_whole_sentence(world, monkeypatch):
    report = await waiting_report(world)

    async def wait_is_over(*_):
        return ""

    monkeypatch.setattr(run_state, "waits_text", wait_is_over)

    answer = await why(world.services, report)

    assert answer.verdict.detail == ": the jobs that it needs have succeeded"
