"""An address that can't be used fails alone: all others get each message once."""

from __future__ import annotations

import asyncio
import dataclasses

import pytest
from msgspec.structs import replace

from everbell.config.schema import Notifications
from everbell.domain.errors import StoreUnavailable
from everbell.domain.job import Definition, NotifyAction
from everbell.executors.notify import chat, mail
from everbell.shapes.job import Draft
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
    monkeypatch.setattr(undelivered, "HOUR_US", 1)


async def repeat_lasting_problems(small):
    await undelivered.report_again(small.services)
    await passes(5)


async def break_address(small, receivers, fault):
    if fault == "not a recipient":
        receivers.connect(small.cluster.lives[0], recipients=("*@example.com",))
    elif fault == "forbidden":
        receivers.forbidden.add(B)
    elif fault == "forbidden by name":
        receivers.forbidden_by_name.add(B)
    elif fault == "secret is gone":
        await secrets.delete(small.services, LOCAL, "HOOK", force=True)
    elif fault == "secret is limited":
        await secrets.put(small.services, LOCAL, "HOOK", f"{B}/{TOKEN}", ["b.example"])
    elif fault == "secret is no URL":
        await secrets.put(small.services, LOCAL, "HOOK", f"https://b.example:{TOKEN}/")
    elif fault == "secret is not a recipient":
        await secrets.put(small.services, LOCAL, "HOOK", f"{TOKEN}@other.example")
        receivers.connect(small.cluster.lives[0], recipients=("*@example.com",))


@pytest.mark.parametrize(
    ("address", "fault", "error"),
    [
        (OTHER_MAIL, "not a recipient", "notifications.recipients"),
        ("ann@example.com.", "stored by 1.4", "not a valid mail address"),
        ("slack://a/b/c", "no chat extra", "'apprise"),
        (B, "forbidden", "are refused"),
        (B, "forbidden by name", "are refused"),
        (SECRET, "secret is gone", "there is no secret 'HOOK'"),
        (SECRET, "secret is limited", "is limited to b.example"),
        (SECRET, "secret is no URL", "not a valid URL"),
        (SECRET, "secret is not a recipient", "notifications.recipients"),
    ],
)
@on_small_cluster()
async def test_an_unusable_address_fails_alone(small, address, fault, error):
    receivers = Receivers(small)
    await secrets.put(small.services, LOCAL, "HOOK", f"{B}/{TOKEN}")
    alert = await receivers.alert(address, A, MAIL)
    await break_address(small, receivers, fault)
    await receivers.run(await small.job("a"), FAILED, 5)
    for _ in range(2):
        await repeat_lasting_problems(small)
    test = await small.start(alert)
    await passes(5)

    assert receivers.titles(A) == ["a failed", "test message of ops"]
    assert receivers.titles(MAIL) == receivers.titles(A)
    assert len(receivers.received) == 4
    failed = [run for run in await small.rows(alert) if run.state == "failed"]
    assert test.id in [run.id for run in failed]
    for run in failed:
        assert run.error.startswith("address 1 of the alert can't be used: ")
        assert error in run.error
        assert TOKEN not in run.error + await small.output(run)


@on_small_cluster()
async def test_without_a_mail_server_a_url_gets_the_message_and_the_error_names_each_recipient(
    small,
):
    receivers = Receivers(small)
    alert = await receivers.alert(MAIL, OTHER_MAIL, A)
    receivers.connect(small.cluster.lives[0], can_mail=False)
    await receivers.run(await small.job("a"), FAILED, 5)
    assert receivers.titles(A) == ["a failed"]
    first = (await small.rows(alert))[0]
    assert f"{MAIL}: no mail server" in first.error
    assert f"{OTHER_MAIL}: no mail server" in first.error


@pytest.mark.parametrize("way", ["repeat", "retry by hand"])
@pytest.mark.parametrize("fault", ["not a recipient", "secret is gone", "unknown user"])
@on_small_cluster()
async def test_a_recipient_that_works_again_gets_what_it_has_missed_and_no_other_does(
    small, fault, way
):
    receivers = Receivers(small)
    await secrets.put(small.services, LOCAL, "HOOK", OTHER_MAIL)
    alert = await receivers.alert(MAIL, SECRET, A)
    await break_address(small, receivers, fault)
    if fault == "unknown user":
        receivers.refusing.add(OTHER_MAIL)
    await receivers.run(await small.job("a"), FAILED, 5)
    assert receivers.titles(OTHER_MAIL) == []

    receivers.refusing.clear()
    receivers.connect(small.cluster.lives[0])
    await secrets.put(small.services, LOCAL, "HOOK", OTHER_MAIL)
    if way == "retry by hand":
        await runs.retry(small.services, LOCAL, (await small.rows(alert))[0].id)
        await passes(5)
        assert receivers.titles(OTHER_MAIL) == ["a failed"]
    for _ in range(2):
        await repeat_lasting_problems(small)
    for address in (MAIL, OTHER_MAIL, A):
        assert receivers.titles(address) == ["a failed"]


@on_small_cluster()
async def test_a_mail_address_that_replaces_a_broken_url_gets_the_lasting_problem(small):
    receivers = Receivers(small)
    await receivers.alert(MAIL, A)
    receivers.refusing.add(A)
    await receivers.run(await small.job("a"), FAILED, 15)
    await edit_alert(small, to=(MAIL, OTHER_MAIL))
    await repeat_lasting_problems(small)
    assert receivers.titles(MAIL) == ["a failed"]
    assert receivers.titles(OTHER_MAIL) == ["a failed"]


@on_small_cluster()
async def test_an_address_that_is_given_twice_gets_one_message(small):
    receivers = Receivers(small)
    await secrets.put(small.services, LOCAL, "HOOK", A)
    await receivers.alert(A, SECRET)
    await receivers.run(await small.job("a"), FAILED, 5)
    assert receivers.titles(A) == ["a failed"]


@on_small_cluster()
async def test_a_missing_secret_in_the_text_of_an_alert_stops_no_report(small):
    receivers = Receivers(small)
    await secrets.put(small.services, LOCAL, "HOOK", TOKEN)
    definition = Definition(name="ops", action=NotifyAction(to=(A,)), data=SECRET)
    await jobs.create(small.services, LOCAL, [Draft(definition=definition)])
    await break_address(small, receivers, "secret is gone")
    await receivers.run(await small.job("a"), FAILED, 5)
    assert receivers.titles(A) == ["a failed"]


@on_small_cluster()
async def test_addresses_that_use_up_the_time_of_each_attempt_silence_no_other(small):
    receivers = Receivers(small)
    receivers.hanging = {B, f"{B}/2"}
    await receivers.alert(B, f"{B}/2", A)
    await receivers.run(await small.job("a"), FAILED, 700)
    assert receivers.titles(A) == ["a failed"]


def with_configured_addresses(small, *to):
    """Return services that have the setting notifications.to, and check addresses as a node."""
    executor = small.cluster.lives[0].engine.dependencies.executors["notify"]
    small.services.checks["notify"] = executor.check
    settings = replace(small.services.settings, notifications=Notifications(to=to))
    return dataclasses.replace(small.services, settings=settings)


@pytest.mark.parametrize("unusable", ["b@example.com.", "nobody"])
@pytest.mark.parametrize("before", [(), (OTHER_MAIL,)])
@on_small_cluster()
async def test_an_unusable_address_in_the_settings_is_logged_and_silences_no_other(
    small, unusable, before, caplog
):
    receivers = Receivers(small)
    for to in (before, (unusable, MAIL)):
        await alerts.sync_configured_alert(with_configured_addresses(small, *to))
    await receivers.run(await small.job("a"), FAILED, 5)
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
    with monkeypatch.context() as outage:
        outage.setattr(small.store, "get_project", unavailable)
        checks = asyncio.create_task(alerts.watch(services, lambda: True, None))
        await passes(1)
    await passes(alerts.PERIOD_S)
    await receivers.run(await small.job("a"), FAILED, 5)
    checks.cancel()
    assert receivers.titles(MAIL) == ["a failed"]
