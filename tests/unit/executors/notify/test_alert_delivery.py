"""Whole nodes on virtual time, with the real executor of messages: what arrives, and when."""

from __future__ import annotations

import asyncio
import json

import pytest

from everbell.core.alerts.alerts import messages, read_alerts
from everbell.domain.alerts.alerts import AlertEvent
from everbell.domain.job import NEW_ALERT_ON, CommandAction, Definition, HttpAction
from everbell.domain.run import Outcome
from everbell.domain.run_input import RunInput
from everbell.executors.notify import chat
from everbell.shapes.job import Draft
from everbell.usecases.alerts import health_alerts, undelivered
from everbell.usecases.alerts.health_alerts import check_failing
from everbell.usecases.cluster import nodes
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.projects import projects
from everbell.usecases.runs import future_runs, runs
from support.virtual.alert_receivers import MAIL, A, B, Receivers, edit_alert, prints
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster


@pytest.mark.system
@on_small_cluster()
async def test_a_first_failure_is_not_held_back_by_jobs_that_keep_failing_and_recovering(small):
    to = Receivers(small)
    await to.alert(A)
    noisy = [await small.job(f"noisy{number}") for number in range(3)]
    for outcome in (FAILED, DONE) * 15:
        for job in noisy:
            await to.run(job, outcome, 25)
    for name in ("backup", "invoices"):
        await to.run(await small.job(name), FAILED, 15)
        assert f"{name} failed" in to.titles(A)


@pytest.mark.parametrize("per_hour", [2, 7, 30])
@pytest.mark.system
@on_small_cluster()
async def test_first_failures_stay_within_the_limit_and_are_all_reported_once(small, per_hour):
    to = Receivers(small)
    await to.alert(A, per_hour=per_hour)
    for number in range(59):
        await to.run(await small.job(f"a{number}"), FAILED, 60)
    assert len(to.received) <= per_hour
    await passes(3600)
    counts = [title.split()[0] for title in to.titles(A)]
    assert sum(int(one) if one.isdigit() else 1 for one in counts) == 59


@pytest.mark.parametrize("addresses", [(MAIL,), (A,), (MAIL, A)])
@pytest.mark.parametrize("end", ["stays up", "restarts", "is killed"])
@pytest.mark.system
@on_small_cluster()
async def test_works_again_never_overtakes_failed(small, addresses, end):
    to = Receivers(small)
    await to.alert(*addresses, per_hour=360)
    to.down = set(addresses)
    job = await small.job("a")
    for outcome in (FAILED, DONE, FAILED, DONE):
        await to.run(job, outcome, 45)
    if end != "stays up":
        life = small.cluster.lives[0]
        if end == "is killed":
            small.cluster.crash(life, "test")
        else:
            await small.cluster.stop(life, 5)
        await passes(10)
        to.connect(small.boot())
    to.down = set()
    await passes(1800)
    for address in addresses:
        assert to.titles(address) == ["a failed", "a works again"] * 2


@on_small_cluster()
async def test_an_address_that_is_down_delays_no_other(small):
    to = Receivers(small)
    await to.alert(A, B, per_hour=360)
    to.down = {A}
    job = await small.job("a")
    for outcome in (FAILED, DONE):
        await to.run(job, outcome, 30)
    assert to.titles(B) == ["a failed", "a works again"]


@pytest.mark.parametrize("addresses", [(A,), (A, B)])
@on_small_cluster()
async def test_the_first_message_of_a_period_waits_for_the_summary_of_the_last_one(
    small, addresses
):
    to = Receivers(small)
    await to.alert(*addresses, per_hour=120)
    first, second = await small.job("a"), await small.job("b")
    await to.run(first, FAILED, 30)
    await to.run(second, FAILED, 30.5)
    await to.run(second, DONE, 30)
    assert to.titles(A) == ["a failed", "b failed", "b works again"]


@on_small_cluster()
async def test_messages_and_summaries_name_the_machine_the_description_and_the_command(small):
    to = Receivers(small)
    await to.alert(A)
    prints(small, "disk full\n", FAILED)
    for name in "abc":
        await small.start(await small.job(name, description=f"See the runbook of {name}."))
        await passes(1)
    await passes(15)
    [node] = await small.store.list_nodes()
    assert to.titles(A) == ["a failed: disk full", "2 jobs failed"]
    for (_, _, text), name in zip(to.received, "ac", strict=True):
        for part in (node.host, f"See the runbook of {name}.", " work\n", "disk full"):
            assert part in text


@on_small_cluster()
async def test_other_projects_learn_a_host_name_only_from_jobs_that_could_print_it(small):
    to = Receivers(small)
    other = await projects.create(small.services, LOCAL, "other", "")
    await to.alert(A, project=other.id, per_hour=3600)
    small.script["hook", "check"] = small.script["dump", "work"] = [(0, FAILED)]
    actions = {"hook": HttpAction(url=B), "dump": CommandAction(argv=("dump",))}
    for name, action in actions.items():
        draft = Draft(definition=Definition(name=name, action=action), project=other.id)
        await small.start((await jobs.create(small.services, LOCAL, [draft]))[0])
        await passes(300)
    [node] = await small.store.list_nodes()
    [hook, dump] = [text.partition("Machine")[2].split("\n")[0] for _, _, text in to.received]
    assert hook.strip() == f"node {node.id}"
    assert dump.strip() == node.host


@pytest.mark.parametrize(("lines", "first"), [(3000, True), (30_000, False)])
@on_small_cluster()
async def test_an_alert_for_output_mails_all_of_it_up_to_a_limit(small, lines, first):
    to = Receivers(small)
    await to.alert(MAIL, A, on=("output", "failure"))
    prints(small, "".join(f"line {number:05}\n" for number in range(lines)), DONE)
    await small.start(await small.job("a"))
    await passes(5)
    [(_, _, mail), (_, _, request)] = to.received
    assert ("line 00000" in mail) == first
    assert ("The end of the output" in mail) == (not first)
    assert f"line {lines - 1:05}" in mail
    assert mail.count("line ") >= min(lines, 23_000)
    assert request.count("line ") == 20


@on_small_cluster()
async def test_each_job_of_a_summary_has_its_own_incident_which_its_recovery_resolves(
    small, monkeypatch
):
    async def send(message, cancel):
        calls.append(message)
        if len(calls) == 3:
            return Outcome(state="failed", error="too many requests")
        sent.extend(message.incidents)
        return DONE

    calls, sent = [], []
    monkeypatch.setattr(chat, "send", send)

    to = Receivers(small)
    await to.alert("pagerduty://0123456789abcdef0123456789abcdef")
    made = [await small.job(f"a{number}") for number in range(45)]
    for outcome in (FAILED, DONE):
        for job in made:
            await to.run(job, outcome, 0.01)
        await passes(900)

    assert [one.level for one in sent] == ["failure"] * 45 + ["success"] * 45
    assert len({one.key for one in sent}) == 45
    assert {one.key for one in sent[:45]} == {one.key for one in sent[45:]}


TEAMS = (
    "https://default1.2.environment.api.powerplatform.com:443/powerautomate/automations/direct/cu/7"
    "/workflows/abc/triggers/manual/paths/invoke?api-version=1&sp=%2Ftriggers%2Fmanual%2Frun&sig=x"
)


@on_small_cluster()
async def test_a_workflow_of_teams_gets_a_card_beside_the_usual_fields(small):
    to = Receivers(small)
    await to.alert(TEAMS)
    prints(small, "<at>boss</at> disk full", FAILED)
    await small.start(await small.job("a"))
    await passes(5)
    assert to.titles(TEAMS) == ["a failed: <at>boss</at> disk full"]
    body = json.loads(to.bodies[0])
    assert body["type"] == "message"
    assert body["job"]["data"]["title"] == "a failed: <at>boss</at> disk full"
    [attachment] = body["attachments"]
    assert attachment["contentType"] == "application/vnd.microsoft.card.adaptive"
    texts = [block["text"] for block in attachment["content"]["body"]]
    assert texts[0].startswith("a failed: ")
    assert "<at>" not in texts[0]
    assert any("disk full" in text and "<at>" not in text for text in texts)


@pytest.mark.parametrize("is_installed", [True, False])
@on_small_cluster()
async def test_a_pasted_url_is_sent_with_the_library_if_the_node_has_it(
    small, monkeypatch, is_installed
):
    async def send(message, cancel):
        sent.append(message)
        return DONE

    url, sent = "https://discord.com/api/webhooks/1/token", []
    monkeypatch.setattr(chat, "send", send)
    monkeypatch.setattr(chat, "is_installed", lambda: is_installed)

    to = Receivers(small)
    await to.alert(url)
    prints(small, "".join(f"line {number} {'x' * 150}\n" for number in range(20)), FAILED)
    await small.start(await small.job("a"))
    await passes(5)
    assert len(sent) == is_installed
    assert len(to.received) == (not is_installed)

    for message in sent:
        assert message.url == "discord://1/token"
        assert message.level == "failure"
        assert len(message.text) < 2000
        assert "line 19" in message.text


@pytest.mark.parametrize(
    ("before", "then", "count"),
    [
        ([300] * 10, [90, 90], 1),
        ([150] * 4, [45], 0),
        ([150] * 4 + [59], [1], 0),
        ([150] * 4 + [80], [45], 0),
    ],
)
@on_small_cluster()
async def test_a_run_that_is_suddenly_short_is_reported_once(small, before, then, count):
    receivers = Receivers(small)
    await receivers.alert(MAIL, on=NEW_ALERT_ON, per_hour=3600)
    small.script["backup", "work"] = [(it, DONE) for it in (*before, *then)]
    job = await small.job("backup", overlap="allow")
    for _ in before:
        await small.start(job)
    await passes(max(before) + 1)
    for seconds in then:
        await small.start(job)
        await passes(seconds + 5)
    assert {run.state for run in await small.rows(job)} == {"succeeded"}
    assert receivers.titles(MAIL) == ["backup ended much sooner than usual"] * count
    for *_, text in receivers.received:
        assert "Took 1m30s Usual duration 5m" in " ".join(text.split())


@pytest.mark.parametrize("earlier_us", [0, 1000])
@pytest.mark.system
@on_small_cluster()
async def test_an_event_that_is_stored_late_does_not_pass_for_the_one_that_was_sent(
    small, earlier_us
):
    receivers, store, clock = Receivers(small), small.store, small.clock
    await receivers.alert(MAIL, on=("failure", "late"), per_hour=360)
    [alert], job = await read_alerts(store, None), await small.job("backup")
    now_us = clock.now_us()
    for on, at_us in (("late", now_us), ("failure", now_us - earlier_us)):
        event = AlertEvent(on, f"{job.id}-{now_us}", job.id, job.name, at_us, 1)
        for run in await messages(store, clock, alert, event, ""):
            await store.enqueue(run, clock.now_us())
        await passes(5)
    await passes(3600)
    assert ["failed" in title for title in receivers.titles(MAIL)] == [False, True]


async def check_on_two_nodes(small):
    await passes(11)
    await asyncio.gather(*(undelivered.report_again(small.services) for _ in range(2)))
    await check_failing(small.services)
    await passes(5)


@pytest.mark.parametrize("cure", ["edit", "time"])
@on_small_cluster()
async def test_a_lasting_problem_reaches_each_address_once_although_one_refused_it(
    small, cure, monkeypatch
):
    to = Receivers(small)
    await to.alert(A, MAIL, per_hour=3600)
    to.refusing.add(A)
    lasting, passing, third = [await small.job(name) for name in ("lasting", "passing", "third")]
    for job, outcome in (
        (passing, FAILED),
        (lasting, FAILED),
        (passing, DONE),
        (third, FAILED),
    ):
        await to.run(job, outcome)
    await to.run(lasting, FAILED)
    await edit_alert(small, per_hour=3599)
    await check_on_two_nodes(small)  # it is refused again
    to.refusing.clear()
    to.received.clear()
    await check_on_two_nodes(small)
    assert to.received == []

    if cure == "edit":
        await edit_alert(small, to=(B, MAIL))
    else:
        monkeypatch.setattr(undelivered, "HOUR_US", 1)
    for _ in range(2):
        await check_on_two_nodes(small)
    [(address, title, text)] = to.received
    assert address == (B if cure == "edit" else A)
    assert title == "2 jobs failed"
    assert "passing" not in text
    [alert] = await read_alerts(small.store, None)
    assert await small.store.pending_reports(alert.id, 10) == []


@pytest.mark.parametrize("fails_first", [True, False])
@on_small_cluster()
async def test_an_alert_that_is_enabled_reports_the_failure_that_it_has_missed(small, fails_first):
    to, job = Receivers(small), await small.job("monthly")
    await to.alert(A, quiet="07:00-08:01")
    if fails_first:
        await to.run(job, FAILED)
    await jobs.set_enabled(small.services, LOCAL, "ops", enabled=False)
    if not fails_first:
        await to.run(job, FAILED)
    await jobs.set_enabled(small.services, LOCAL, "ops", enabled=True)
    await check_on_two_nodes(small)
    assert to.received == []
    for _ in range(5):
        await check_on_two_nodes(small)
    assert to.titles(A) == ["monthly failed"]


@on_small_cluster()
async def test_a_recovery_says_how_much_work_is_still_undone(small):
    to, job = Receivers(small), await small.job("remind")
    await to.alert(A, per_hour=3600)
    small.script["remind", "work"] = [(0, FAILED)]
    await runs.trigger(small.services, job, given=RunInput(data=1))
    await passes(5)
    await to.run(job, DONE, 5)
    _, title, text = to.received[-1]
    assert title == "remind works again, but 1 failed run is still not done"
    assert "everbell failed retry --include scheduled --job remind" in text


@pytest.mark.parametrize("pause", ["drain", "disable"])
@on_small_cluster()
async def test_a_run_that_a_person_made_wait_is_not_reported(small, pause):
    services, to = small.services, Receivers(small)
    await to.alert(A, per_hour=3600)
    slow = await small.job("slow")
    small.script["slow", "work"] = [(130, DONE)]
    await future_runs.run_at(services, LOCAL, slow, small.clock.now_us() + 5_000_000)
    await small.job("frequent", schedule="* * * * *")
    [node] = await small.store.list_nodes()
    if pause == "drain":
        await nodes.drain(services, LOCAL, node.id, "")
    await jobs.set_enabled(services, LOCAL, slow.id, enabled=pause == "drain")
    await passes(310)
    await jobs.set_enabled(services, LOCAL, slow.id, enabled=True)
    await nodes.resume(services, LOCAL, node.id)
    await passes(140)
    assert [run.state for run in await small.rows(slow)] == ["succeeded"]
    assert to.received == []


@on_small_cluster()
async def test_a_test_message_is_sent_at_once_and_says_what_that_proves(small):
    to = Receivers(small)
    await to.alert(MAIL, per_hour=3600)
    to.down.add(MAIL)
    await to.run(await small.job("backup"), FAILED, 5)
    to.down.clear()
    [alert] = await read_alerts(small.store, None)
    test = await small.start(alert)
    await passes(1)
    assert to.titles(MAIL) == ["test message of ops"]
    assert "if it doesn't arrive" in (await small.store.get_run(test.key)).reason


@on_small_cluster()
async def test_the_periodic_check_reaches_failing_jobs_beyond_its_first_page(small, monkeypatch):
    monkeypatch.setattr(health_alerts, "FAILING_MAX", 2)

    to, failing = Receivers(small), [await small.job(f"job-{number}") for number in range(5)]
    for job in failing:
        await to.run(job, FAILED)
    checked = set()

    async def check(_, page):
        checked.update(job.id for job in page)

    monkeypatch.setattr(health_alerts, "_check", check)
    cursors = [0]
    for _ in range(3):
        cursors.append(await check_failing(small.services, cursors[-1]))
    assert checked == {job.id for job in failing}
    assert cursors[-1] == 0


@on_small_cluster()
async def test_the_title_of_a_summary_counts_undone_work(small):
    to = Receivers(small)
    both = [await small.job(name) for name in "ab"]
    await to.alert(A, per_hour=60)
    for job in both:
        small.script[job.name, "work"] = [(0, FAILED)]
        await runs.trigger(small.services, job, given=RunInput(data=1))
    await passes(5)

    for job in both:
        await to.run(job, DONE, 1)
    await passes(180)

    assert to.titles(A)[-1].endswith("2 jobs work again, but 2 failed runs are still not done")
