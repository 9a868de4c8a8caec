"""Chat services: their addresses can't name another host."""

import asyncio
import io
import json
from unittest.mock import Mock
from urllib.parse import urlsplit

import apprise
import msgspec
import pytest
import requests

from everbell.domain.alerts.chat_services import CHAT_SERVICES
from everbell.domain.jobs.action_rules import CHAT
from everbell.executors.notify.chat import ChatMessage, Incident, address_of, main, send
from everbell.executors.notify.message import Message
from everbell.executors.notify.shortening import Limit, shortened

# The library loads the modules of all services, and some use old names of Python.
pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")

HOSTS = {
    "slack://T1JJ3T3L2/A1BRTD4JD/TIiajkdnlazkcOXrIdevi7FQ": "hooks.slack.com",
    "slack://127.0.0.1/A1BRTD4JD/TIiajkdnlazkcOXrIdevi7FQ": None,
    "tgram://123456789:abcdefg_hijklmnop/12315544": "api.telegram.org",
    "tgram://127.0.0.1:80/12315544": None,
    "discord://127.0.0.1/JHMHI8qBe7bk2ZwO5U711o3dV_js": "discord.com",
    "pagerduty://127.0.0.1@127.0.0.1": "events.pagerduty.com",
    "pover://uabcdefghijklmnopqrstuvwxyz1234@tabcdefghijklmnopqrstuvwxyz123": "api.pushover.net",
    "ntfy://my-topic": "ntfy.sh",
    "workflows://prod-1.westus.logic.azure.com:443/abc123/def456": "prod-1.westus.logic.azure.com",
}


def test_each_service_has_an_address_whose_host_is_checked():
    assert {url.partition(":")[0] for url in HOSTS} == set(CHAT_SERVICES)


@pytest.mark.parametrize(("url", "host"), HOSTS.items())
def test_the_service_decides_the_host(
    monkeypatch: pytest.MonkeyPatch, url: str, host: str | None
) -> None:
    called = set()

    def request(*_: object, url: str, **__: object) -> None:
        called.add(urlsplit(url).hostname)
        raise requests.ConnectionError

    monkeypatch.setattr(requests.Session, "request", request)
    assert CHAT.fullmatch(url)
    services = apprise.Apprise()
    if services.add(url):
        services.notify("text", "title")
    assert called == ({host} if host else set())


@pytest.mark.parametrize(
    "url",
    [
        "ntfy://127.0.0.1/topic",
        "ntfy://topic?mode=private",
        "json://127.0.0.1",
        "workflows://127.0.0.1/x.logic.azure.com/y",
        "workflows://127.0.0.1#.logic.azure.com/abc/def",
        "slack://a/b/c?x=y",
        "pagerduty://a@b?region=eu&x=y",
        "pover://u@t/!!!,json://127.0.0.1:1/x",
        "slack://a/b/c;json://127.0.0.1:1/x",
    ],
)
def test_addresses_that_choose_a_host_are_refused(url: str) -> None:
    assert not CHAT.fullmatch(url)


async def test_an_address_that_the_library_refuses_is_a_failure() -> None:
    outcome = await send(ChatMessage("slack://x", "title", "text"), asyncio.Event())
    assert outcome.state == "failed"
    assert outcome.error.startswith("slack: ")


def requests_for(monkeypatch, url, title, text, **more):
    """Return the requests that the library builds for a message; none is sent."""
    request = Mock(side_effect=requests.ConnectionError)
    monkeypatch.setattr(requests.Session, "request", request)
    message = msgspec.json.encode(ChatMessage(url, title, text, **more))
    monkeypatch.setattr("sys.stdin", Mock(buffer=io.BytesIO(message)))
    assert main() == 1
    return [call.kwargs for call in request.call_args_list]


def test_a_message_is_cut_to_the_limit_of_the_service(monkeypatch: pytest.MonkeyPatch) -> None:
    (request,) = requests_for(monkeypatch, "discord://1/token", "title", "x" * 5000)
    assert 1000 < request["data"].count("x") <= 2000


def test_a_long_message_from_a_node_of_the_previous_release_is_cut_for_telegram(monkeypatch):
    url = "tgram://123456789:abcdefg_hijklmnop/12315544"

    (request,) = requests_for(monkeypatch, url, "title", "x" * 5000)

    assert 4000 < json.loads(request["data"])["text"].count("x") <= 4096 - len("title")


@pytest.mark.parametrize("url", ["pover://u@t/!!!,json://127.0.0.1:1/x", "json://127.0.0.1:1/x"])
def test_nothing_is_sent_to_a_second_address_or_another_service(monkeypatch, url):
    assert requests_for(monkeypatch, url, "title", "text") == []


@pytest.mark.parametrize("url", [url for url, host in HOSTS.items() if host])
def test_names_and_output_arrive_as_text(monkeypatch, url):
    text = "in <module> <!channel> <http://x|click> @everyone [click](http://x) <at>a</at> a&b"
    (request,) = requests_for(monkeypatch, url, f"name {text}", f"output {text}")
    data = request["data"]
    sent = str(data) if isinstance(data, dict) else json.dumps(json.loads(data), ensure_ascii=False)
    assert sent.count("module") >= 2
    assert "&amp;amp;" not in sent
    markup = {
        "slack": ["<!channel", "<http", "<module"],
        "tgram": ["<module", "<at>"],
        "discord": ["@everyone", "[click]("],
        "workflows": ["<at>", "[click]("],
    }
    assert [one for one in markup.get(url.partition(":")[0], []) if one in sent] == []


@pytest.mark.parametrize(
    ("url", "called"),
    [
        ("https://hooks.slack.com/services/T1JJ3T3L2/A1BRTD4JD/TIiajkdnlazkcOXrIdevi7FQ", None),
        ("https://discord.com/api/webhooks/123/JHMHI8-qBe7_js", None),
        ("https://discordapp.com/api/v10/webhooks/1/a", "https://discord.com/api/webhooks/1/a"),
        ("https://ntfy.sh/my-topic", "https://ntfy.sh"),
    ],
)
def test_the_url_that_a_service_shows_gets_that_services_request(monkeypatch, url, called):
    (request,) = requests_for(monkeypatch, address_of(url), "backup failed", "disk full")
    assert request["url"] == (called or url)
    data = json.loads(request["data"])
    assert "disk full" in str(data.get("attachments") or data.get("content") or data["message"])


@pytest.mark.parametrize(
    "url", ["https://hooks.slack.com.example/services/a/b/c", "https://ntfy.sh/a?template=x"]
)
def test_other_urls_are_not_passed_to_the_library(url):
    assert not address_of(url)


def test_a_current_workflow_of_teams_is_called_at_its_path(monkeypatch):
    url = "workflows://a1.b2.environment.api.powerplatform.com:443/abc123/def456"
    (request,) = requests_for(monkeypatch, url, "title", "text")
    assert "/powerautomate/automations/direct/workflows/abc123/" in request["url"]


@pytest.mark.parametrize(
    ("address", "host"),
    [("abc123", "events"), ("abc123@key", "events"), ("abc123?region=eu", "events.eu")],
)
def test_pagerduty_opens_an_incident_for_a_failure_and_resolves_it(monkeypatch, address, host):
    sent = []
    for level in ("failure", "success"):
        incidents = (Incident("job-7", level, "backup failed\n" + "x" * 2000, "web1"),)
        (request,) = requests_for(
            monkeypatch, f"pagerduty://{address}", "", "", incidents=incidents
        )
        assert request["url"] == f"https://{host}.pagerduty.com/v2/enqueue"
        sent.append(json.loads(request["data"]))
    assert [(one["routing_key"], one["dedup_key"], one["event_action"]) for one in sent] == [
        ("abc123", "job-7", "trigger"),
        ("abc123", "job-7", "resolve"),
    ]
    payload = sent[0]["payload"]
    assert payload["severity"] == "critical"
    assert payload["source"] == "web1"
    assert payload["summary"].startswith("backup failed")
    assert len(payload["summary"]) <= 1024


def test_a_long_text_is_shortened_without_writing_it_again_for_each_line(monkeypatch):
    write = Message.text
    lengths = []

    def measured(message):
        lengths.append(len(message.output))
        return write(message)

    monkeypatch.setattr(Message, "text", measured)
    output = "\n".join(f"line {number}" for number in range(2000))
    _, text = shortened(Message("title", output=output), Limit(65, lambda *_: True))
    assert text == "The end of the output:\n\n    line 1998\n    line 1999\n"
    assert sum(lengths) < 2 * len(output)
