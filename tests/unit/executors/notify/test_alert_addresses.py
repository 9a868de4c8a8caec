"""An address that can't be used fails alone: all others get each message once.

`Receivers` fakes the addresses of the alert `ops` on a node in virtual time, and `titles(address)`
lists the messages that arrived there. `A` and `B` are URLs, and `MAIL` is a mail address at
example.com. The address `SECRET` is whatever the secret HOOK contains.
"""

import asyncio
import dataclasses

import pytest
from msgspec.structs import replace

from everbell.config.schema import Notifications
from everbell.domain.errors import StoreUnavailable
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.definition import Definition
from everbell.executors.notify import chat, mail
from everbell.shapes.job_draft import Draft
from everbell.usecases import secrets
from everbell.usecases.alerts import alerts, undelivered
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import runs
from support.virtual.alert_receivers import MAIL, A, B, Receivers, edit_alert
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import FAILED, on_small_cluster

OTHER_MAIL = "ann@other.example"
SECRET = "${secret.HOOK}"
TOKEN = "t0ps3cret"


@pytest.fixture(autouse=True)
def _plain_node(monkeypatch):
    """No sendmail and no chat library; and no thread for the cipher, which time wouldn't await."""

    async def in_place(call, *args):
        return call(*args)

    monkeypatch.setattr(asyncio, "to_thread", in_place)
    monkeypatch.setattr(mail, "has_sendmail", lambda: False)
    monkeypatch.setattr(chat, "is_installed", lambda: False)
    monkeypatch.setattr(undelivered, "HOUR_US", 1)  # a repeat is due at once


async def fail_job(receivers, wait_s=5):
    """Let a new job `a` fail, so that the alert sends the message "a failed"."""
    await receivers.run(await receivers.small.job("a"), FAILED, wait_s)


async def repeat_undelivered(small, times=1):
    """Do what a node does each hour: report lasting problems whose message has failed again."""
    for _ in range(times):
        await undelivered.report_again(small.services)
        await passes(5)


async def set_secret(small, value):
    await secrets.put(small.services, LOCAL, "HOOK", value)


# --- ways to break an address after the alert was stored ------------------------------------------


async def already_unusable(small, receivers):
    """Change nothing: this address has never worked."""


async def allow_only_example_com(small, receivers):
    receivers.connect(small.cluster.lives[0], recipients=("*@example.com",))


async def let_mail_server_refuse_other_mail(small, receivers):
    receivers.refusing.add(OTHER_MAIL)


async def forbid_b(small, receivers):
    receivers.forbidden.add(B)


async def forbid_b_once_resolved(small, receivers):
    receivers.forbidden_by_name.add(B)


async def delete_secret(small, receivers):
    await secrets.delete(small.services, LOCAL, "HOOK", force=True)


async def limit_secret_to_a_host(small, receivers):
    await secrets.put(small.services, LOCAL, "HOOK", f"{B}/{TOKEN}", ["b.example"])


async def set_secret_to_invalid_url(small, receivers):
    await set_secret(small, f"https://b.example:{TOKEN}/")


async def set_secret_to_forbidden_mail(small, receivers):
    await set_secret(small, f"{TOKEN}@other.example")
    await allow_only_example_com(small, receivers)


# --- the addresses of a stored alert --------------------------------------------------------------


@pytest.mark.parametrize(
    ("address", "break_address", "error"),
    [
        (OTHER_MAIL, allow_only_example_com, "notifications.recipients"),
        pytest.param(
            "ann@example.com.", already_unusable, "not a valid mail address", id="stored by 1.4"
        ),
        pytest.param("slack://a/b/c", already_unusable, "'apprise", id="no chat library"),
        (B, forbid_b, "are refused"),
        (B, forbid_b_once_resolved, "are refused"),
        (SECRET, delete_secret, "there is no secret 'HOOK'"),
        (SECRET, limit_secret_to_a_host, "is limited to b.example"),
        (SECRET, set_secret_to_invalid_url, "not a valid URL"),
        (SECRET, set_secret_to_forbidden_mail, "notifications.recipients"),
    ],
)
@on_small_cluster()
async def test_an_unusable_address_fails_alone(small, address, break_address, error):
    receivers = Receivers(small)
    await set_secret(small, f"{B}/{TOKEN}")
    alert = await receivers.alert(address, A, MAIL)
    await break_address(small, receivers)

    # The alert reports a failure, repeats it twice, and sends a test message.
    await fail_job(receivers)
    await repeat_undelivered(small, times=2)
    test_message = await small.start(alert)
    await passes(5)

    # The two usable addresses get each message once, and no other address gets any.
    assert receivers.titles(A) == ["a failed", "test message of ops"]
    assert receivers.titles(MAIL) == ["a failed", "test message of ops"]
    assert len(receivers.received) == 4

    # The alert's failed runs name the cause, but never the value of the secret.
    failed_runs = {run.id: run for run in await small.rows(alert) if run.state == "failed"}
    assert test_message.id in failed_runs
    for run in failed_runs.values():
        assert run.error.startswith("address 1 of the alert can't be used: ")
        assert error in run.error
        assert TOKEN not in run.error
        assert TOKEN not in await small.output(run)


@on_small_cluster()
async def test_without_a_mail_server_a_url_gets_the_message_and_the_error_names_each_recipient(
    small,
):
    receivers = Receivers(small)
    alert = await receivers.alert(MAIL, OTHER_MAIL, A)
    receivers.connect(small.cluster.lives[0], can_mail=False)

    await fail_job(receivers)

    message, *_ = await small.rows(alert)
    assert receivers.titles(A) == ["a failed"]
    assert f"{MAIL}: no mail server" in message.error
    assert f"{OTHER_MAIL}: no mail server" in message.error


WAYS_TO_BREAK_OTHER_MAIL = [
    allow_only_example_com,
    delete_secret,
    let_mail_server_refuse_other_mail,
]


async def miss_a_message_and_work_again(small, break_address):
    """Let OTHER_MAIL miss the message "a failed", which MAIL and A get. Then undo any fault."""
    receivers = Receivers(small)
    await set_secret(small, OTHER_MAIL)
    alert = await receivers.alert(MAIL, SECRET, A)
    await break_address(small, receivers)
    await fail_job(receivers)
    assert receivers.titles(OTHER_MAIL) == []

    receivers.refusing.clear()
    receivers.connect(small.cluster.lives[0])
    await set_secret(small, OTHER_MAIL)
    return receivers, alert


@pytest.mark.parametrize("break_address", WAYS_TO_BREAK_OTHER_MAIL)
@on_small_cluster()
async def test_a_repeat_goes_only_to_the_recipient_that_missed_the_message(small, break_address):
    receivers, _ = await miss_a_message_and_work_again(small, break_address)

    await repeat_undelivered(small, times=2)

    assert receivers.titles(OTHER_MAIL) == ["a failed"]
    assert receivers.titles(MAIL) == ["a failed"]
    assert receivers.titles(A) == ["a failed"]


@pytest.mark.parametrize("break_address", WAYS_TO_BREAK_OTHER_MAIL)
@on_small_cluster()
async def test_a_manual_retry_goes_only_to_the_recipient_that_missed_it(small, break_address):
    receivers, alert = await miss_a_message_and_work_again(small, break_address)
    message, *_ = await small.rows(alert)

    await runs.retry(small.services, LOCAL, message.id)
    await passes(5)

    assert receivers.titles(OTHER_MAIL) == ["a failed"]

    # Even after the hourly repeats, no address has the message twice.
    await repeat_undelivered(small, times=2)
    assert receivers.titles(OTHER_MAIL) == ["a failed"]
    assert receivers.titles(MAIL) == ["a failed"]
    assert receivers.titles(A) == ["a failed"]


@on_small_cluster()
async def test_a_mail_address_that_replaces_a_broken_url_gets_the_lasting_problem(small):
    receivers = Receivers(small)
    await receivers.alert(MAIL, A)
    receivers.refusing.add(A)
    await fail_job(receivers, wait_s=15)

    await edit_alert(small, to=(MAIL, OTHER_MAIL))
    await repeat_undelivered(small)

    assert receivers.titles(MAIL) == ["a failed"]
    assert receivers.titles(OTHER_MAIL) == ["a failed"]


@on_small_cluster()
async def test_an_address_that_is_given_twice_gets_one_message(small):
    receivers = Receivers(small)
    await set_secret(small, A)
    await receivers.alert(A, SECRET)

    await fail_job(receivers)

    assert receivers.titles(A) == ["a failed"]


@on_small_cluster()
async def test_a_missing_secret_in_the_text_of_an_alert_stops_no_report(small):
    receivers = Receivers(small)
    await set_secret(small, TOKEN)
    definition = Definition(name="ops", action=NotifyAction(to=(A,)), data=SECRET)
    await jobs.create(small.services, LOCAL, [Draft(definition=definition)])
    await delete_secret(small, receivers)

    await fail_job(receivers)

    assert receivers.titles(A) == ["a failed"]


@on_small_cluster()
async def test_addresses_that_hang_delay_another_only_by_seconds(small):
    receivers = Receivers(small)
    receivers.hanging = {B, f"{B}/2"}
    await receivers.alert(B, f"{B}/2", A)

    await fail_job(receivers, wait_s=10)

    assert receivers.titles(A) == ["a failed"]


# --- the alert that a node creates from the setting notifications.to ------------------------------


def with_configured_addresses(small, *to):
    """Return services that have the setting notifications.to, and check addresses as a node."""
    executor = small.cluster.lives[0].engine.dependencies.executors["notify"]
    small.services.checks["notify"] = executor.check
    settings = replace(small.services.settings, notifications=Notifications(to=to))
    return dataclasses.replace(small.services, settings=settings)


@pytest.mark.parametrize("unusable", ["b@example.com.", "nobody"])
@pytest.mark.parametrize("before", [(), (OTHER_MAIL,)], ids=["new setting", "changed setting"])
@on_small_cluster()
async def test_an_unusable_address_in_the_settings_is_logged_and_silences_no_other(
    small, unusable, before, caplog
):
    receivers = Receivers(small)
    await alerts.sync_configured_alert(with_configured_addresses(small, *before))
    await alerts.sync_configured_alert(with_configured_addresses(small, unusable, MAIL))

    await fail_job(receivers)

    assert receivers.titles(MAIL) == ["a failed"]
    assert len(receivers.received) == 1
    assert unusable in caplog.text


async def sync_in_zone(small, zone, address):
    """Sync the alert of the settings as a node with this server.timezone, and return it."""
    services = with_configured_addresses(small, address)
    settings = replace(services.settings, server=replace(services.settings.server, timezone=zone))
    await alerts.sync_configured_alert(dataclasses.replace(services, settings=settings))
    project = await small.store.get_project("default")
    [alert] = await small.store.named_jobs([(project.id, alerts.CONFIGURED_ALERT_NAME)])
    return alert.definition


@on_small_cluster()
async def test_the_alert_of_the_settings_is_created_in_the_zone_of_the_server(small):
    Receivers(small)

    alert = await sync_in_zone(small, "Asia/Tokyo", MAIL)

    assert alert.timezone == "Asia/Tokyo"


@on_small_cluster()
async def test_the_stored_alert_of_the_settings_keeps_its_zone(small):
    Receivers(small)
    await sync_in_zone(small, "UTC", MAIL)

    alert = await sync_in_zone(small, "Asia/Tokyo", OTHER_MAIL)

    assert alert.action.to == (OTHER_MAIL,)
    assert alert.timezone == "UTC"


@on_small_cluster()
async def test_the_alert_of_the_settings_is_created_when_the_database_is_back(small, monkeypatch):
    async def unavailable(*_):
        raise StoreUnavailable("down")

    receivers = Receivers(small)
    services = with_configured_addresses(small, MAIL)

    # The loop that creates the alert starts during an outage, and tries again a period later.
    with monkeypatch.context() as outage:
        outage.setattr(small.store, "get_project", unavailable)
        checks = asyncio.create_task(alerts.watch(services, lambda: True, None))
        await passes(1)
    await passes(alerts.PERIOD_S)
    await fail_job(receivers)
    checks.cancel()

    assert receivers.titles(MAIL) == ["a failed"]
