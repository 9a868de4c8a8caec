"""Each working address gets the messages about a job in their order, and without delay."""

from __future__ import annotations

import pytest

from everbell.domain.job import NotifyAction
from everbell.usecases.context import LOCAL
from everbell.usecases.runs import runs
from support.virtual.alert_receivers import MAIL, A, B, Receivers, edit_alert
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

# The clock of a story begins at 08:00 UTC.
OTHER_MAIL = "ann@example.com"
FAILED_AND_WORKS = ["a failed", "a works again"]


@on_small_cluster()
async def test_a_full_mailbox_delays_no_other_recipient(small):
    receivers = Receivers(small)
    await receivers.alert(MAIL, OTHER_MAIL)
    receivers.full.add(OTHER_MAIL)
    for name in "ab":
        await receivers.run(await small.job(name), FAILED, 30)
    assert receivers.titles(MAIL) == ["a failed", "b failed"]


# With a gap of 600 seconds, the retries of all messages start at the same moment.
@pytest.mark.parametrize(("gap_s", "failures"), [(45, 8), (600, 3)])
@pytest.mark.system
@on_small_cluster()
async def test_the_mail_of_a_long_outage_arrives_soon_after_it_once_and_in_order(
    small, gap_s, failures
):
    receivers = Receivers(small)
    await receivers.alert(MAIL, OTHER_MAIL, per_hour=360)
    receivers.down.add(MAIL)
    job = await small.job("a")
    for outcome in (FAILED, DONE) * failures:
        await receivers.run(job, outcome, gap_s)
    await passes(900)
    receivers.down.clear()
    await passes(900)
    for address in (MAIL, OTHER_MAIL):
        assert receivers.titles(address) == FAILED_AND_WORKS * failures


@on_small_cluster()
async def test_an_alert_that_1_4_has_stored_with_one_place_does_not_block_itself(
    small, monkeypatch
):
    receivers = Receivers(small)
    with monkeypatch.context() as release_1_4:
        release_1_4.setattr(NotifyAction, "has_several_channels", False)
        await receivers.alert(MAIL, OTHER_MAIL, per_hour=120)
    await receivers.run(await small.job("b"), FAILED, 30)
    job = await small.job("a")
    await receivers.run(job, FAILED, 30.5)
    await receivers.run(job, DONE, 90)
    assert receivers.titles(MAIL) == ["b failed", *FAILED_AND_WORKS]


@pytest.mark.parametrize("addresses", [(A,), (A, B)])
@pytest.mark.parametrize(
    ("quiet", "edited_after_s"), [("07:00-12:00", 1), ("07:00-08:10", 1), ("07:00-08:01", 45)]
)
@on_small_cluster()
async def test_a_summary_of_removed_quiet_hours_is_sent_ahead_of_the_next_message(
    small, addresses, quiet, edited_after_s
):
    receivers = Receivers(small)
    await receivers.alert(*addresses, quiet=quiet, per_hour=12)
    job = await small.job("a")
    await receivers.run(job, FAILED, edited_after_s)
    await edit_alert(small, quiet="")
    await passes(5)
    await receivers.run(job, DONE)
    # The second wait passes the time of the shorter summaries, which must not arrive again.
    for wait_s in (60, 600):
        await passes(wait_s)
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
    await edit_alert(small, quiet="")
    await passes(5)
    await receivers.run(job, DONE, 5)
    assert receivers.titles(B) == FAILED_AND_WORKS
    receivers.down.clear()
    await passes(60)
    assert receivers.titles(A) == FAILED_AND_WORKS
    assert receivers.titles(B) == FAILED_AND_WORKS


@pytest.mark.parametrize("addresses", [(A,), (A, B)])
@on_small_cluster()
async def test_works_again_does_not_overtake_a_retry_by_hand(small, addresses):
    receivers = Receivers(small)
    alert = await receivers.alert(*addresses, per_hour=360)
    receivers.refusing.add(A)
    job = await small.job("a")
    await receivers.run(job, FAILED, 30)
    receivers.refusing.clear()
    receivers.down.add(A)
    await runs.retry(small.services, LOCAL, (await small.rows(alert))[0].id)
    await passes(200)
    receivers.down.clear()
    await receivers.run(job, DONE, 400)
    for address in addresses:
        assert receivers.titles(address) == FAILED_AND_WORKS
