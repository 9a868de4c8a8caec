"""Each working address gets the messages about a job in their order, and without delay.

The virtual clock starts at 08:00 UTC. `Receivers` stands for the webhooks `A` and `B` and for
mailboxes. A message to an address that is `down` is retried; one that is `refusing` rejects it for
good. `receivers.run(job, outcome, wait_s)` runs a job to that outcome, and then waits.

An alert groups events into periods, whose length follows from `per_hour`. It sends a period's first
event at once, and the others in a summary 2 seconds after the end. Quiet hours have only a summary.
"""

import pytest

from everbell.domain.jobs.actions import NotifyAction
from everbell.usecases.context import LOCAL
from everbell.usecases.runs import runs
from support.virtual.alert_receivers import MAIL, A, B, Receivers, edit_alert
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

OTHER_MAIL = "ann@example.com"
FAILED_AND_WORKS = ["a failed", "a works again"]

# Values of `per_hour`.
PERIODS_OF_20_SECONDS = 360
PERIODS_OF_60_SECONDS = 120
PERIODS_OF_15_MINUTES = 12


@on_small_cluster()
async def test_a_full_mailbox_delays_no_other_recipient(small):
    receivers = Receivers(small)
    await receivers.alert(MAIL, OTHER_MAIL)
    receivers.full.add(OTHER_MAIL)

    for name in "ab":
        await receivers.run(await small.job(name), FAILED, wait_s=30)

    assert receivers.titles(MAIL) == ["a failed", "b failed"]


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize(
    ("gap_s", "failures"),
    [
        pytest.param(45, 8, id="many messages wait"),
        pytest.param(600, 3, id="all retries start at the same moment"),
    ],
)
@pytest.mark.system
@on_small_cluster()
async def test_the_mail_of_a_long_outage_arrives_soon_after_it_once_and_in_order(
    small, gap_s, failures
):
    receivers = Receivers(small)
    await receivers.alert(MAIL, OTHER_MAIL, per_hour=PERIODS_OF_20_SECONDS)
    receivers.down.add(MAIL)  # the mail server, and so both mailboxes
    job = await small.job("a")
    for outcome in (FAILED, DONE) * failures:
        await receivers.run(job, outcome, wait_s=gap_s)
    await passes(900)

    receivers.down.clear()
    await passes(900)

    assert receivers.titles(MAIL) == FAILED_AND_WORKS * failures
    assert receivers.titles(OTHER_MAIL) == FAILED_AND_WORKS * failures


@on_small_cluster()
async def test_an_alert_that_sends_one_message_at_a_time_does_not_block_itself(small, monkeypatch):
    """Release 1.4 stored an alert with several mailboxes with a limit of one active run."""
    receivers = Receivers(small)
    with monkeypatch.context() as release_1_4:
        release_1_4.setattr(NotifyAction, "has_several_channels", False)
        await receivers.alert(MAIL, OTHER_MAIL, per_hour=PERIODS_OF_60_SECONDS)

    # `b` begins a period. `a` fails at second 30, so it goes into the summary of second 62.
    await receivers.run(await small.job("b"), FAILED, wait_s=30)
    job = await small.job("a")
    await receivers.run(job, FAILED, wait_s=30.5)

    # The recovery begins a new period at second 60.5. Its message must follow that summary.
    await receivers.run(job, DONE, wait_s=90)

    assert receivers.titles(MAIL) == ["b failed", "a failed", "a works again"]


@pytest.mark.parametrize("addresses", [(A,), (A, B)], ids=["one address", "two addresses"])
@pytest.mark.parametrize(
    ("quiet", "edited_after_s"),
    [
        pytest.param("07:00-12:00", 1, id="the summary is due in hours"),
        pytest.param("07:00-08:10", 1, id="the summary is due in minutes"),
        pytest.param("07:00-08:01", 45, id="the summary is due in seconds"),
    ],
)
@on_small_cluster()
async def test_a_summary_of_removed_quiet_hours_is_sent_ahead_of_the_next_message(
    small, addresses, quiet, edited_after_s
):
    # The failure goes into the summary that is queued for the end of the quiet hours.
    receivers = Receivers(small)
    await receivers.alert(*addresses, quiet=quiet, per_hour=PERIODS_OF_15_MINUTES)
    job = await small.job("a")
    await receivers.run(job, FAILED, wait_s=edited_after_s)

    # Without quiet hours, the recovery is sent at once, and brings that summary forward.
    await edit_alert(small, quiet="")
    await passes(5)
    await receivers.run(job, DONE)
    await passes(60)
    for address in addresses:
        assert receivers.titles(address) == FAILED_AND_WORKS

    # A summary that was queued for 08:01 or 08:10 doesn't arrive again at that time.
    await passes(600)
    for address in addresses:
        assert receivers.titles(address) == FAILED_AND_WORKS


@on_small_cluster()
async def test_an_address_that_is_down_keeps_the_summary_of_removed_quiet_hours_from_no_other(
    small,
):
    receivers = Receivers(small)
    await receivers.alert(A, B, quiet="07:00-12:00")
    receivers.down.add(A)
    job = await small.job("a")
    await receivers.run(job, FAILED)

    # The quiet hours are removed, and the job recovers. `B` gets both messages at once.
    await edit_alert(small, quiet="")
    await passes(5)
    await receivers.run(job, DONE, wait_s=5)
    assert receivers.titles(B) == FAILED_AND_WORKS

    # `A` gets them when it is back, and `B` doesn't get them again.
    receivers.down.clear()
    await passes(60)
    assert receivers.titles(A) == FAILED_AND_WORKS
    assert receivers.titles(B) == FAILED_AND_WORKS


@pytest.mark.parametrize("addresses", [(A,), (A, B)], ids=["one address", "two addresses"])
@on_small_cluster()
async def test_works_again_does_not_overtake_a_manual_retry(small, addresses):
    # `A` rejects "a failed".
    receivers = Receivers(small)
    alert = await receivers.alert(*addresses, per_hour=PERIODS_OF_20_SECONDS)
    receivers.refusing.add(A)
    job = await small.job("a")
    await receivers.run(job, FAILED, wait_s=30)

    # A person retries that message while `A` is down, so it waits for its next attempt.
    receivers.refusing.clear()
    receivers.down.add(A)
    rejected_message, *_ = await small.rows(alert)
    await runs.retry(small.services, LOCAL, rejected_message.id)
    await passes(200)

    # `A` is back, and the job recovers before that attempt.
    receivers.down.clear()
    await receivers.run(job, DONE, wait_s=400)

    for address in addresses:
        assert receivers.titles(address) == FAILED_AND_WORKS


class SlowAtFirst(Receivers):
    """The first request takes 40 seconds to succeed."""

    has_started = False

    async def request(self, work, cancel, sink):
        if not self.has_started:
            self.has_started = True
            await passes(40)
        return await super().request(work, cancel, sink)


@on_small_cluster()
async def test_two_active_messages_do_not_both_send_an_earlier_one(small):
    # The failure goes into a summary, which still waits after the quiet hours are removed.
    receivers = SlowAtFirst(small)
    await receivers.alert(A, B, quiet="07:00-12:00", per_hour=PERIODS_OF_20_SECONDS)
    job = await small.job("a")
    await receivers.run(job, FAILED)
    await edit_alert(small, quiet="")
    await passes(5)

    # The recovery sends that summary first. The next failure comes while that request is open.
    await receivers.run(job, DONE, wait_s=21)
    await receivers.run(job, FAILED, wait_s=120)

    for address in (A, B):
        assert receivers.titles(address) == [*FAILED_AND_WORKS, "a failed"]
