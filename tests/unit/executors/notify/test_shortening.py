"""What a person sees of a message in each chat service, however long the message is.

Messages go through the real executor and the real library. Only the HTTP request is caught.
"""

import html
import io
import json
import random
import re
from types import SimpleNamespace
from typing import NamedTuple
from unittest.mock import Mock
from zoneinfo import ZoneInfo

import msgspec
import pytest
import requests

from everbell.config.schema import Notifications
from everbell.domain.alerts.alerts import AlertEvent
from everbell.domain.alerts.push import stored_address
from everbell.domain.jobs.actions import CommandAction, NotifyAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.run import Outcome, Run, RunKey
from everbell.domain.work.advice import Selection
from everbell.executors.notify import chat
from everbell.executors.notify.executor import NotifyExecutor
from everbell.executors.notify.message import (
    LISTED,
    Message,
    as_reminder,
    one_event,
    several_events,
)
from everbell.executors.notify.report import Remedy, Report
from everbell.ports.executor import AttemptRequest
from support.effort import EFFORT

# The library loads the modules of all services, and some use old names of Python.
pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")

UTC = ZoneInfo("UTC")
AT_US = 1_763_712_000_000_000
ERROR = "KeyError: 'customer'"
ADDRESSES = {
    "slack": "slack://T1JJ3T3L2/A1BRTD4JD/TIiajkdnlazkcOXrIdevi7FQ",
    "telegram": "tgram://123456789:abcdefg_hijklmnop/12315544",
    "discord": "discord://1/token",
    "pushover": "pover://uabcdefghijklmnopqrstuvwxyz1234@tabcdefghijklmnopqrstuvwxyz123",
    "ntfy.sh": f"ntfy://{'t' * 64}",  # the longest topic
    "workflows": "workflows://prod-1.westus.logic.azure.com:443/abc123/def456",
    "teams": "https://a.environment.api.powerplatform.com/powerautomate/automations/1",
    "ntfy": stored_address("ntfys://push.example/jobs"),
    "gotify": stored_address("gotifys://push.example/AbCdEf"),
    "pagerduty": "pagerduty://abc123",
}
ALPHABETS = ["abc def", "a_*[]`|", "<&>'\" \t", "ошибка ", "错误", "🔥💥"]
"""Each but the first counts more than one for each character in some service."""


class Seen(NamedTuple):
    """The ``text`` below the title, and its ``size`` and ``limit`` in the service's own unit."""

    text: str
    size: int
    limit: int


def seen_in(service, data):
    """Return what a service shows for the body of a request."""
    fields = data if isinstance(data, dict) else json.loads(data)
    match service:
        case "slack":
            text = fields["attachments"][0]["text"]
            return Seen(html.unescape(text), len(text), 40_000)
        case "telegram":
            shown = html.unescape(re.sub(r"</?b>", "", fields["text"]))
            return Seen(shown.partition("\n")[2], len(shown.encode("utf-16-le")) // 2, 4096)
        case "discord":
            shown = re.sub(r"\\(.)", r"\1", fields["content"])
            return Seen(shown.partition("\n")[2], len(fields["content"]), 2000)
        case "pushover":
            return Seen(fields["message"], len(fields["message"]), 1024)
        case "ntfy.sh":  # the request may have twice as many bytes as the message
            size = max(len(fields["message"].encode()), len(data) // 2)
            return Seen(fields["message"], size, 4095)
        case "ntfy":
            return Seen(fields["message"], len(fields["message"].encode()), 4095)
        case "gotify":  # a column of the type TEXT, on MySQL
            return Seen(fields["message"], len(fields["message"].encode()), 65_535)
        case "pagerduty":
            summary = fields["payload"]["summary"]
            return Seen(summary.partition("\n")[2], len(summary), 1024)
    blocks = fields["attachments"][0]["content"]["body"]
    shown = "\n".join(block["text"] for block in blocks[1:])
    return Seen(re.sub(r"\\(.)", r"\1", shown), len(shown.encode()), 28_000)


@pytest.fixture
def deliver(monkeypatch):
    """Send a message to a service, and return what it shows."""
    bodies = []

    def library_request(*_, data, **__):
        bodies.append(data)
        raise requests.ConnectionError

    async def in_this_process(message, _cancel):
        monkeypatch.setattr("sys.stdin", Mock(buffer=io.BytesIO(msgspec.json.encode(message))))
        chat.main()
        return Outcome(state="succeeded")

    async def callback(work, _cancel, _sink):
        bodies.append(work.action.body)
        return Outcome(state="succeeded")

    monkeypatch.setattr(requests.Session, "request", library_request)
    monkeypatch.setattr(chat, "send", in_this_process)
    http = SimpleNamespace(check=lambda _: None, run=callback)
    executor = NotifyExecutor(Notifications(), Mock(), http, None, public_url="https://e.example")

    async def send(service, message):
        work = AttemptRequest(
            run=Run(RunKey(AT_US, 1), 1, 1, "running"),
            job_uuid="uuid",
            job_name="ops",
            project_uuid="uuid",
            project_name="default",
            action=NotifyAction(to=(ADDRESSES[service],)),
            data=None,
            timeout_s=10,
            webhook_secret=b"secret",
        )
        await executor.send_now(work, message)
        return seen_in(service, bodies.pop())

    return send


def failure(number, output=ERROR, description="", *, is_parked=False):
    """Return the report of a job whose output ends with ``ERROR``."""
    name = f"nightly_export_{number:02}"
    key = RunKey(AT_US, number + 1)
    run = Run(key, 1, 1, "failed", started_us=AT_US, finished_us=AT_US, error="exit code 1")
    action = CommandAction(argv=("/srv/shop/bin/export", "--table", name))
    return Report(
        AlertEvent("failure", key.id, key.job_id, name, AT_US, 1),
        run,
        Definition(name=name, action=action, description=description),
        output,
        machine="web1",
        last_line=ERROR,
        remedy=Remedy(is_parked=is_parked),
    )


def summary_of(reports):
    events = [report.event for report in reports]
    return several_events(reports[:LISTED], events, "", UTC, selection=Selection(None, AT_US))


def random_failures(rng, count):
    alphabet = rng.choice(ALPHABETS)
    are_parked = rng.random() < 0.3

    def text(longest):
        return "".join(rng.choices(alphabet, k=rng.randint(0, longest)))

    reports = []
    for number in range(count):
        frames = [f'  File "/srv/shop/export.py", in {text(250)}' for _ in range(19)]
        traceback = "\n".join([*frames, ERROR])
        reports.append(failure(number, traceback, text(300), is_parked=are_parked))
    return reports


def jobs_in(text):
    """Return how many jobs a summary gives a line, or counts as "N more"."""
    counted = re.search(r"^and +(\d+) more", text, re.MULTILINE)
    with_line = re.findall(r"^nightly_export_\d+ +failed", text, re.MULTILINE)
    return len(with_line) + (int(counted[1]) if counted else 0)


@pytest.mark.parametrize("service", ADDRESSES)
async def test_a_message_keeps_its_error_link_and_commands_and_all_jobs(deliver, service):
    # PagerDuty gets one incident for each job, and so neither summaries nor reminders.
    is_pager = service == "pagerduty"
    for seed in range(12 * EFFORT):
        rng = random.Random(seed)
        count = 1 if is_pager or seed % 2 else rng.choice([2, 5, 10, 20, 45])
        reports = random_failures(rng, count)
        message = summary_of(reports) if count > 1 else one_event(reports[0], "", UTC)
        if seed % 3 == 0 and not is_pager:
            message = as_reminder(message, reports, "")
        # `job resolve` is there for each parked job of a summary, and may go.
        commands = [line for label, line in message.commands if count == 1 or label != "Unpark it"]

        seen = await deliver(service, message)

        assert seen.size <= seen.limit, seed
        assert ERROR in seen.text, seed
        assert "https://e.example/ui/" in seen.text, seed
        assert [line for line in commands if line not in seen.text] == [], seed
        assert count == 1 or jobs_in(seen.text) == count, seed


async def test_pushover_names_all_of_ten_failed_jobs(deliver):
    reports = [failure(number) for number in range(10)]

    seen = await deliver("pushover", summary_of(reports))

    assert len(set(re.findall(r"nightly_export_\d+", seen.text))) == 10


async def test_an_error_is_not_crowded_out_by_jobs_that_work_again(deliver):
    reports = []
    for number in range(19):
        failed = failure(number, "")
        event = msgspec.structs.replace(failed.event, on="recovered")
        reports.append(failed._replace(event=event, run=None))
    reports.append(failure(19))

    seen = await deliver("pushover", summary_of(reports))

    assert re.search(rf"nightly_export_19 +failed, .*{ERROR}", seen.text)


@pytest.mark.parametrize("service", ["slack", "pushover", "ntfy.sh", "ntfy", "gotify"])
async def test_a_short_message_is_the_text_of_the_mail(deliver, service):
    message = one_event(failure(0), "", UTC)
    linked = message._replace(link=f"https://e.example/ui/runs/1-{AT_US}")

    seen = await deliver(service, message)

    assert f"{message.title}\n\n{seen.text}".strip() == linked.text().strip()


async def test_a_service_that_takes_long_messages_gets_the_details_of_all_jobs(deliver):
    reports = [failure(number, description="d" * 300) for number in range(20)]

    seen = await deliver("slack", summary_of(reports))

    assert seen.text.count("d" * 300) == 20


async def test_a_command_that_does_not_fit_is_left_out_and_not_cut(deliver):
    # Without its last options, the command would retry more than the message means.
    commands = [("Retry", f"everbell failed retry --job {'a' * 1100}"), ("More", "everbell why a")]

    seen = await deliver("pushover", Message("a failed", commands=commands))

    assert "failed retry" not in seen.text
    assert "everbell why a" in seen.text


async def test_ntfy_sh_gets_long_cyrillic_output_as_text_and_not_as_a_file(deliver):
    seen = await deliver("ntfy.sh", Message("a failed", output="ж" * 3000))

    assert "ж" * 1000 in seen.text


async def test_a_title_that_is_too_long_for_telegram_is_cut(deliver):
    seen = await deliver("telegram", Message("🔥" * 3000, [("Project", "default")]))

    assert seen.size <= seen.limit
    assert "https://e.example/ui/" in seen.text
