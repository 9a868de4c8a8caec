"""Callbacks get their tokens from a real provider, oidc-provider, which also checks them."""

import json
import subprocess
import time
import urllib.request
from pathlib import Path

import pytest

from support.processes.nodes import STEADY_NODE, free_port, until

pytestmark = [pytest.mark.e2e, pytest.mark.requires("oidc-provider")]

SCRIPT = Path(__file__).parents[2] / "support/oidc/client_credentials.mjs"
SECRET = 'a+b/c=d:e%f&g"h\\i j'
DEBUG_NODE = STEADY_NODE + '[log]\nlevel = "debug"\n'


class Provider:
    """The process of ``SCRIPT``."""

    def __init__(self, life_s):
        port = free_port()
        self.url = f"http://127.0.0.1:{port}"
        self.process = subprocess.Popen(["node", SCRIPT, str(port), SECRET, str(life_s)])

    def report(self):
        with urllib.request.urlopen(f"{self.url}/report") as response:
            return json.load(response)

    def revoke(self):
        urllib.request.urlopen(f"{self.url}/revoke", data=b"").close()

    def stop(self):
        self.process.terminate()
        self.process.wait()

    def job(self, name, **fields):
        oauth = {"token_url": f"{self.url}/token", "client_id": "cron"}
        oauth["client_secret"] = "${secret.CLIENT}"
        action = {"kind": "http", "url": f"{self.url}/work", "oauth": oauth}
        return {"name": name, "action": action, "timeout": 120, **fields}


@pytest.fixture
def start_provider(request):
    def start(life_s=600):
        provider = Provider(life_s)
        request.addfinalizer(provider.stop)
        until(provider.report, 30, "the provider listens")
        return provider

    return start


@pytest.fixture
def node(new_node):
    node = new_node(config=DEBUG_NODE)
    node.start()
    node.call("PUT", "/secrets/CLIENT", {"value": SECRET})
    return node


def ended_runs(node, count):
    """Wait until that many runs have ended, and return them."""

    def ended():
        runs = [run for run in node.runs() if run["state"] in ("succeeded", "failed")]
        return len(runs) >= count and runs

    return until(ended, 60, f"{count} runs have ended")


def run_together(node, count):
    """Request runs of the job `sync` during a hold, so that they all start when it ends."""
    hold = node.make("/holds", {"scope": "job", "target": "sync"})
    for _ in range(count):
        node.make("/jobs/sync/runs", {"at": time.strftime("%FT%TZ", time.gmtime(time.time() + 2))})
    node.cli("hold", "release", str(hold["id"]), "--missed", "each")


@pytest.mark.deep
def test_500_runs_share_a_token_survive_its_revocation_and_leak_nothing(node, start_provider):
    provider = start_provider()

    # The first runs share one token.
    node.make("/jobs", provider.job("sync", overlap="allow"))
    run_together(node, 500)
    ended_runs(node, 500)
    assert len(provider.report()["tokens"]) == 1

    # After a revocation, one more token serves all runs, and each is accepted once.
    provider.revoke()
    run_together(node, 500)
    runs = ended_runs(node, 1000)
    report = provider.report()
    assert len(report["tokens"]) == 2
    assert {run["state"] for run in runs} == {"succeeded"}
    assert sorted(report["accepted"]) == sorted(run["id"] for run in runs)

    # The receiver has quoted each token, but neither the database nor the log has one.
    assert "you sent Bearer ***" in node.cli("run", "logs", runs[0]["id"])
    assert node.stop() == 0
    files = [node.directory / "node.log", *node.directory.glob("everbell.db*")]
    stored = b"".join(file.read_bytes() for file in files)
    assert [text for text in [*report["tokens"], SECRET] if text.encode() in stored] == []


def test_runs_succeed_across_the_expiry_of_tokens(node, start_provider):
    provider = start_provider(life_s=4)

    node.make("/jobs", provider.job("sync", schedule="@every 1s"))
    until(lambda: len(provider.report()["tokens"]) >= 3, 30, "two renewals")

    assert {run["state"] for run in ended_runs(node, 5)} == {"succeeded"}


def test_a_wrong_secret_is_explained_in_the_providers_words(node, start_provider):
    provider = start_provider()
    node.call("PUT", "/secrets/CLIENT", {"value": "not the secret"})
    node.make("/jobs", provider.job("sync"))

    node.make("/jobs/sync/runs", {})

    [run] = ended_runs(node, 1)
    assert run["error"].endswith("(invalid_client: client authentication failed)")
    assert provider.report()["refusals"] == 0
