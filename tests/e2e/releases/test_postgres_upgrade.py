"""An administrator upgrades a release on PostgreSQL, and goes back to a dump as the guide says.

The commands for going back are read from the guide, so a mistake there fails the test.
Two jobs call a receiver: `tick` every second, and `pay` on request. Each call carries a fencing
token, a number that must only grow, because receivers may refuse a lower one.
"""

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
RELEASE_1_2, RELEASE_1_4, RELEASE_1_8 = RELEASES[4], RELEASES[6], RELEASES[10]
GO_BACK = ("how-to/upgrade.md", "Go back with a backup")
RESTORE = ("how-to/back-up-and-restore.md", "Restore PostgreSQL")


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


def from_guide(guide, start, **values):
    """Return a guide's command that has this start, with values for its placeholders."""
    page, heading = guide
    text = (ROOT / "docs" / page).read_text()
    section = text.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    [command] = set(re.findall(rf"`({re.escape(start)} [^`]+)`", section))
    return [values.get(word, word) for word in shlex.split(command)]


def run_postgres_tool(words):
    subprocess.run([programs() / words[0], *words[1:]], check=True, capture_output=True)


def run_in_release(node, *commands):
    """Run `everbell` commands with the node's release, and return the output of each."""
    return node.commands(*(shlex.join(words[1:]) for words in commands))


def run_ids(calls):
    return {call.run_id for call in calls}


def wait_for_two_ticks(calls):
    before = len(calls)
    until(lambda: [call.job for call in calls[before:]].count("tick") >= 2, 20, "two more ticks")


def create_job(node, receiver, name, **fields):
    action = {"kind": "http", "url": f"http://127.0.0.1:{receiver.server_port}/{name}"}
    node.make("/jobs", {"name": name, "action": action, "delivery": "at_most_once", **fields})


def upgrade_tables(new, admin_url):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("EVERBELL_DATABASE_URL", admin_url)
        new.cli("init")


def keep_the_node(old, new, admin_url):
    """Upgrade the tables under a node of the previous release. Return the running node."""
    upgrade_tables(new, admin_url)
    return old


def replace_the_node(old, new, admin_url):
    """Stop an older node, upgrade the tables, and start a new node. Return the running node."""
    assert old.stop() == 0
    upgrade_tables(new, admin_url)
    new.start()
    return new


def prepare_by_activation(old, url):
    """Raise the token, hold all jobs and let nodes start, as if the upgraded database was lost."""
    words = from_guide(RESTORE, "everbell restore --after-pg-restore")
    without_replaced = words[: words.index("--replaces")]
    run_in_release(old, [*without_replaced, "--activate", "--hold", "--yes"])


def prepare_by_restore(old, url):
    """Raise the token and hold all jobs with one command, as releases before 2.0 do."""
    run_in_release(old, [*from_guide(GO_BACK, "everbell restore --after-pg-restore"), "--yes"])


def prepare_by_psql(old, url):
    """Raise the token with SQL, and hold all jobs. Version 1.2 has no `--after-pg-restore`."""
    run_postgres_tool(from_guide(RESTORE, "psql", URL=url))
    run_in_release(old, from_guide(GO_BACK, "everbell hold all"))


@pytest.mark.parametrize(
    ("release", "upgrade", "raise_token_and_hold"),
    [
        pytest.param(PREVIOUS, keep_the_node, prepare_by_activation, id="previous"),
        pytest.param(
            RELEASE_1_8, replace_the_node, prepare_by_restore, id="1.8", marks=pytest.mark.deep
        ),
        pytest.param(
            RELEASE_1_4, replace_the_node, prepare_by_restore, id="1.4", marks=pytest.mark.deep
        ),
        pytest.param(
            RELEASE_1_2, replace_the_node, prepare_by_psql, id="1.2", marks=pytest.mark.deep
        ),
    ],
)
def test_going_back_to_a_dump_repeats_only_the_waiting_run_that_is_not_cancelled(
    release, upgrade, raise_token_and_hold, postgres_server, receiver, tmp_path, monkeypatch
):
    # Nodes connect as an ordinary role. It owns their database, and a spare one for the way back.
    owner = f"owner_{release}"
    postgres_server.sql(f"CREATE ROLE {owner} LOGIN")
    database, spare = postgres_server.new_database(), postgres_server.new_database()
    for name in (database, spare):
        postgres_server.sql(f"ALTER DATABASE {name} OWNER TO {owner}")
    url, spare_url = postgres_server.url(database, owner), postgres_server.url(spare, owner)
    monkeypatch.setenv("EVERBELL_CALLBACKS_ALLOW", "127.0.0.1")
    calls, dump = receiver.calls, str(tmp_path / "dump")
    old = ReleasedNode(release, tmp_path / "node", url)

    with closing(old), closing(old.sibling()) as new:
        # The dump is made while a hold keeps two payments waiting.
        old.start()
        create_job(old, receiver, "tick", schedule="@every 1s")
        create_job(old, receiver, "pay")
        pay_hold = old.make("/holds", {"scope": "job", "target": "pay"})
        first_payment = old.make("/jobs/pay/runs", {"at": "1s"})["id"]
        second_payment = old.make("/jobs/pay/runs", {"at": "1s"})["id"]
        payments = {first_payment, second_payment}
        wait_for_two_ticks(calls)
        run_postgres_tool(["pg_dump", "--format=custom", "--file", dump, url])

        # The administrator upgrades the tables with another role. Then both payments are sent.
        running_node = upgrade(old, new, admin_url=postgres_server.url(database))
        new.cli("hold", "release", str(pay_hold["id"]), "--missed", "skip")
        until(lambda: payments <= run_ids(calls), 20, "both payments are sent")
        wait_for_two_ticks(calls)

        # The nodes' role had every right that it needed. Old and new nodes share this log.
        assert running_node.stop() == 0
        assert "permission denied" not in old.log()
        calls_before_restore = calls.copy()
        calls.clear()

        # The old release starts on the dump, which is loaded into the spare database.
        monkeypatch.setenv("EVERBELL_DATABASE_URL", spare_url)
        run_postgres_tool(from_guide(RESTORE, "pg_restore", URL=spare_url, FILE=dump))
        raise_token_and_hold(old, spare_url)
        old.start()

        # Both payments wait again, and nothing is sent. The administrator cancels only the first.
        list_waiting = [*from_guide(GO_BACK, "everbell run list"), "--json"]
        cancel_first = from_guide(GO_BACK, "everbell run cancel", ID=first_payment)
        listed, _ = run_in_release(old, list_waiting, cancel_first)
        waiting = {run["id"] for run in json.loads(listed)["data"]}
        assert payments <= waiting
        assert calls == []

        # Once all holds are released, the jobs continue.
        holds = old.call("GET", "/holds")[1]["data"]
        for hold in holds:
            run_in_release(old, from_guide(GO_BACK, "everbell hold release", ID=str(hold["id"])))
        until(lambda: second_payment in run_ids(calls), 20, "the second payment is sent again")
        wait_for_two_ticks(calls)

    # The tokens have kept growing, although the dump has an old one.
    highest_token_before = max(call.token for call in calls_before_restore)
    lowest_token_after = min(call.token for call in calls)
    assert lowest_token_after > highest_token_before

    # As the guide warns, a waiting run that isn't cancelled is sent again.
    sent_twice = run_ids(calls) & run_ids(calls_before_restore)
    assert sent_twice == {second_payment}
