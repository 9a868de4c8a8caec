"""An administrator upgrades a release on PostgreSQL, and goes back as the guide says."""

import json
import re
import shlex
import subprocess
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

import pytest

from support.processes.nodes import until
from support.servers.postgres_server import programs
from support.versions.releases import PREVIOUS, RELEASES, ROOT, ReleasedNode

pytestmark = [pytest.mark.timeout(300)]
VERSIONS = {"previous": PREVIOUS, "1.8": RELEASES[10], "1.4": RELEASES[6], "1.2": RELEASES[4]}


class Call(NamedTuple):
    job: str
    run_id: str
    token: int


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        run = json.loads(self.rfile.read(int(self.headers["content-length"])))["run"]
        self.server.calls.append(Call(self.path[1:], run["id"], run["token"]))
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture
def receiver():
    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        server.calls = []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def guide(start, **values):
    """Return the command of "Go back" that has this start, with values for its placeholders."""
    pages = ("docs/how-to/upgrade.md", "docs/reference/upgrade-archive.md")
    sections = [part for page in pages for part in (ROOT / page).read_text().split("\n## ")]
    section = "\n".join(part for part in sections if part.startswith("Go back"))
    [command] = set(re.findall(rf"`({re.escape(start)} [^`]+)`", section))
    return [values.get(word, word) for word in shlex.split(command)]


def run_tool(words):
    subprocess.run([programs() / words[0], *words[1:]], check=True, capture_output=True)


def run_released(node, *commands):
    """Run commands of the release, and return the output of the first."""
    return node.commands(*(shlex.join(words[1:]) for words in commands))[0]


def await_ticks(calls):
    before = len(calls)
    until(lambda: [call.job for call in calls[before:]].count("tick") >= 2, 20, "two more runs")


def go_back(old, version, url, dump):
    run_tool(guide("pg_restore", URL=url, FILE=dump))
    if version != "1.2":
        run_released(old, [*guide("everbell restore --after-pg-restore"), "--yes"])
    else:
        run_tool(guide("psql", URL=url))
        run_released(old, guide("everbell hold all"))
    old.start()


@pytest.mark.parametrize(
    "version", ["previous", "1.8", "1.4", pytest.param("1.2", marks=pytest.mark.deep)]
)
def test_an_administrators_upgrade_and_the_way_back(
    version, postgres_server, receiver, tmp_path, monkeypatch
):
    owner = f"owner_{version[-1]}"
    postgres_server.sql(f"CREATE ROLE {owner} LOGIN")
    first, second = postgres_server.new_database(), postgres_server.new_database()
    for name in (first, second):
        postgres_server.sql(f"ALTER DATABASE {name} OWNER TO {owner}")
    monkeypatch.setenv("EVERBELL_CALLBACKS_ALLOW", "127.0.0.1")
    calls, dump = receiver.calls, str(tmp_path / "dump")
    url = postgres_server.url(first, owner)
    old = ReleasedNode(VERSIONS[version], tmp_path / "node", url)
    with closing(old), closing(old.sibling()) as new:
        old.start()
        for name, fields in {"tick": {"schedule": "@every 1s"}, "pay": {}}.items():
            action = {"kind": "http", "url": f"http://127.0.0.1:{receiver.server_port}/{name}"}
            old.make("/jobs", {"name": name, "action": action, "delivery": "at_most_once"} | fields)
        # The payments wait in the dump, and are sent after the upgrade.
        hold = old.make("/holds", {"scope": "job", "target": "pay"})
        payments = [old.make("/jobs/pay/runs", {"at": "1s"})["id"] for _ in range(2)]
        await_ticks(calls)
        run_tool(["pg_dump", "--format=custom", "--file", dump, url])

        # The previous release keeps running. An older node must stop, and a new one replaces it.
        must_stop = old.release != PREVIOUS
        if must_stop:
            assert old.stop() == 0
        with monkeypatch.context() as administrator:
            administrator.setenv("EVERBELL_DATABASE_URL", postgres_server.url(first))
            new.cli("init")
        if must_stop:
            new.start()
        new.cli("hold", "release", str(hold["id"]), "--missed", "skip")
        until(lambda: set(payments) <= {call.run_id for call in calls}, 20, "both are sent")
        await_ticks(calls)
        assert (new if must_stop else old).stop() == 0
        assert "permission denied" not in old.log()

        earlier = calls.copy()
        calls.clear()
        url = postgres_server.url(second, owner)
        monkeypatch.setenv("EVERBELL_DATABASE_URL", url)
        go_back(old, version, url, dump)
        cancel = guide("everbell run cancel", ID=payments[0])
        waiting = run_released(old, [*guide("everbell run list"), "--json"], cancel)
        assert set(payments) <= {run["id"] for run in json.loads(waiting)["data"]}
        assert not calls
        holds = old.call("GET", "/holds")[1]["data"]
        run_released(old, *(guide("everbell hold release", ID=str(hold["id"])) for hold in holds))
        until(lambda: payments[1] in {call.run_id for call in calls}, 20, "the payment repeats")
        await_ticks(calls)

    assert min(call.token for call in calls) > max(call.token for call in earlier)
    # As the guide warns, a waiting run that isn't cancelled is sent again.
    repeats = {call.run_id for call in calls} & {call.run_id for call in earlier}
    assert repeats == {payments[1]}
