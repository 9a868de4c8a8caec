"""Which requests to a ping URL count. Real programs are in ``e2e/api/test_script_clients.py``."""

from urllib.parse import urlsplit

import pytest

CHROME = "Mozilla/5.0 (X11; Linux) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/131 Safari/537.36"
VIEWERS = {
    "Chrome": {"user-agent": CHROME, "accept": "*/*"},
    "Firefox": {"user-agent": "Mozilla/5.0 (X11; Linux; rv:133.0) Gecko/20100101 Firefox/133.0"},
    "another browser": {"accept": "text/html,application/xhtml+xml"},
    "Slack": {"user-agent": "Slackbot-LinkExpanding 1.0 (+https://api.slack.com/robots)"},
    "Discord": {"user-agent": "Mozilla/5.0 (compatible; Discordbot/2.0; +https://discordapp.com)"},
    "Teams": {"user-agent": "Mozilla/5.0 (Windows NT 6.1; WOW64) SkypeUriPreview Preview/0.5"},
    "Matrix": {"user-agent": "Synapse (bot; +https://github.com/matrix-org/synapse)"},
    "Jira": {"user-agent": "Iframely/1.3.1 (+https://iframely.com/docs/about) Atlassian"},
    "Nextcloud": {"user-agent": "Nextcloud Server Crawler"},
}
SCRIPTS = {
    "Windows PowerShell": "Mozilla/5.0 (Windows NT; Windows NT 10.0; en-US) WindowsPowerShell/5.1",
    "PowerShell": "Mozilla/5.0 (Linux; Debian GNU/Linux 12 (bookworm); en-US) PowerShell/7.5.4",
    "VBScript": "Mozilla/4.0 (compatible; Win32; WinHttp.WinHttpRequest.5)",
    "Apache Synapse": "Synapse-PT-HttpComponents-NIO",
    "no user agent": "",
}


@pytest.fixture
async def path(world):
    job = await world.job(schedule=None, action={"kind": "external"})
    return urlsplit(job["ping_url"]).path


@pytest.mark.parametrize("viewer", VIEWERS)
@pytest.mark.parametrize(("method", "event"), [("GET", ""), ("HEAD", "/fail")])
async def test_a_browser_or_a_preview_reports_nothing(world, path, viewer, method, event):
    answer = await world.anyone.request(method, path + event, headers=VIEWERS[viewer])

    assert answer.status == 405
    assert (await world.local.get("/runs")).data == []


@pytest.mark.parametrize("script", SCRIPTS)
async def test_a_script_reports_with_get(world, path, script):
    await world.anyone.request("GET", path, headers={"user-agent": SCRIPTS[script]})

    assert len((await world.local.get("/runs")).data) == 1


async def test_a_post_counts_even_from_a_browser(world, path):
    await world.anyone.request("POST", path, headers=VIEWERS["Chrome"])

    assert len((await world.local.get("/runs")).data) == 1
