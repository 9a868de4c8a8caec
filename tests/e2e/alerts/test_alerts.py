"""Alerts with a real mail server that is down or silent, and a node that is killed."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest

from support.processes import program
from support.processes.nodes import FAST_NODE, NodeProcess, until
from support.servers.inbox import CONFIG, MailServer
from support.versions.releases import PREVIOUS, ReleasedNode

pytestmark = pytest.mark.timeout(300)


class Hook(ThreadingHTTPServer):
    """Answers 503 once, then 200."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Answer)
        self.url = f"http://127.0.0.1:{self.server_port}/hook"
        self.bodies: list[bytes] = []


class _Answer(BaseHTTPRequestHandler):
    server: Hook

    def do_POST(self) -> None:
        """Store the body."""
        self.server.bodies.append(self.rfile.read(int(self.headers["content-length"] or 0)))
        self.send_response(200 if len(self.server.bodies) > 1 else 503)
        self.end_headers()

    do_GET = do_POST

    def log_message(self, *_: object) -> None:
        """Print nothing."""


@pytest.fixture
def hook() -> Iterator[Hook]:
    with Hook() as server:
        Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


@pytest.fixture
def server(tmp_path: Path) -> Iterator[MailServer]:
    mail = MailServer(tmp_path / "inbox")
    yield mail
    mail.stop()


@pytest.fixture
def node(new_node: Callable[..., NodeProcess], server: MailServer) -> NodeProcess:
    made = new_node(config=FAST_NODE + CONFIG.replace("MAIL", str(server.port)))
    made.start()
    return made


def test_mail_says_what_failed_and_is_sent_once_though_the_server_was_down(
    node: NodeProcess, server: MailServer
) -> None:
    made = node.cli("alert", "create", "ops", "--to", "ops@example.com", "--per-hour", "3600")
    assert made == "alert 1 `ops` created\n"
    assert "ops@example.com" in node.cli("alert", "list")
    node.cli("job", "create", "backup", "--", "sh", "-c", "echo disk full; test -e ok")
    node.cli("job", "run", "backup", "--wait", check=False)
    until(
        lambda: [run for run in node.runs("&job=ops") if run["attempt"] == 2],
        20,
        "the mail server could not be reached, and the message is retried",
    )
    server.start()
    [mail] = server.wait(1)
    assert mail["subject"] == "backup failed: exit code 1: disk full"
    assert mail["from"] == "Everbell <cron@example.com>"
    assert mail["to"] == "ops@example.com"
    text = mail.get_body(("plain",)).get_content()
    assert "    disk full\r\n" in text
    assert "everbell run logs 2-" in text
    assert "disk full" in mail.get_body(("html",)).get_content()
    until(
        lambda: {run["state"] for run in node.runs("&job=ops")} == {"succeeded", "skipped"},
        20,
        "nothing else is reported",
    )
    assert len(server.wait(1)) == 1


def test_the_title_has_the_last_line_of_error_output_without_secrets(
    node: NodeProcess, server: MailServer
) -> None:
    server.start()
    (token := node.directory / "token").write_text("swordfish")
    node.cli("secret", "set", "TOKEN", "--file", str(token))
    node.cli("alert", "create", "ops", "--to", "ops@example.com")
    script = 'test -e $0 && exit; printf "9%%\\r\\033[31m$T is wrong\\n" >&2; echo end; exit 1'
    node.cli(
        "job",
        "create",
        "backup",
        "--env",
        "T=${secret.TOKEN}",
        "--",
        "sh",
        "-c",
        script,
        str(token),
    )
    node.cli("job", "run", "backup", "--wait")
    token.unlink()
    node.cli("job", "run", "backup", "--wait", check=False)
    [mail] = server.wait(1)
    error = mail["subject"].removeprefix("backup failed: ")
    assert re.fullmatch(r"exit code 1: \S+ is wrong", error)
    assert "swordfish" not in error
    assert re.search(
        "Since then +same version and machine", mail.get_body(("plain",)).get_content()
    )
    assert error in node.cli("why", "backup")
    assert error in node.cli("status", check=False)


def test_a_test_message_says_why_it_was_not_sent(node: NodeProcess, server: MailServer) -> None:
    node.cli("alert", "create", "ops", "--to", "ops@example.com")
    done = program.run(["alert", "test", "ops"], node.directory)
    assert done.returncode == 3
    assert f"not sent: mail server 127.0.0.1:{server.port}" in done.stderr
    until(lambda: node.runs("&job=ops")[0]["state"] == "cancelled", 60, "it is not retried")


def test_only_addresses_that_have_not_received_a_message_get_it_again(
    node: NodeProcess, server: MailServer, hook: Hook
) -> None:
    server.start()
    node.cli("alert", "create", "ops", "--to", "ops@example.com", "--to", hook.url)
    node.cli("job", "create", "backup", "--", "sh", "-c", "echo disk full; exit 3")
    node.cli("job", "run", "backup")
    until(lambda: len(hook.bodies) == 2, 30, "the request is repeated")
    data = json.loads(hook.bodies[1])["job"]["data"]
    assert data["title"] == "backup failed: exit code 3: disk full"
    [event] = data["events"]
    assert event["event"] == "failure"
    assert event["code"] == 3
    assert event["output"] == "disk full"
    assert len(server.wait(1)) == 1


def test_a_message_that_is_sent_again_after_kill_9_has_the_same_id(
    node: NodeProcess, server: MailServer
) -> None:
    server.start()
    (server.inbox / "silent").touch()
    node.cli("alert", "create", "ops", "--to", "ops@example.com")
    node.cli("job", "run", "ops")
    server.wait(1)
    node.kill()
    (server.inbox / "silent").unlink()
    node.start()
    first, second = server.wait(2)
    assert first["message-id"] == second["message-id"]


def test_a_node_that_starts_jobs_on_time_calls_the_outside_monitor(
    new_node: Callable[..., NodeProcess], hook: Hook
) -> None:
    config = f'{FAST_NODE}\n[notifications]\nheartbeat_url = "{hook.url}"\n'
    new_node(config=config).start()
    until(lambda: hook.bodies == [b""], 20, "the node has called the monitor")


def test_a_thousand_failures_are_all_counted_in_a_few_mails(
    node: NodeProcess, server: MailServer
) -> None:
    server.start()
    node.cli("alert", "create", "ops", "--to", "ops@example.com", "--per-hour", "360")
    action = {"kind": "command", "argv": ["false"]}
    once = {"action": action, "schedule": "@every 2s", "repeat": False}
    jobs = [{"name": f"job{number}", **once} for number in range(1000)]
    began_s = time.monotonic()
    node.make("/api/v1/jobs", jobs)

    def reported() -> int:
        subjects = [str(mail["subject"]) for mail in server.wait(0)]
        return sum(int(re.sub(r"^job\d+ failed$", "1 ", it).split()[0]) for it in subjects)

    until(lambda: reported() >= 1000, 270, "all failures are reported")
    assert reported() == 1000
    periods = 1 + (time.monotonic() - began_s) // 20
    assert len(server.wait(2)) <= 2 * periods


def test_nodes_of_two_releases_report_each_failure_and_recovery_once(
    server: MailServer, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    server.start()
    old = ReleasedNode(PREVIOUS, tmp_path / "cluster")
    with (old.directory / "everbell.toml").open("a") as file:
        file.write(CONFIG.replace("MAIL", str(server.port)).format())
    new, flag = old.sibling(), tmp_path / "works"
    for one in (old, new):
        request.addfinalizer(one.close)
        one.start()
    ids = [one["id"] for one in sorted(new.call("GET", "/nodes")[1]["data"], key=_started_at)]
    new.cli("alert", "create", "ops", "--to", "ops@example.com", "--per-hour", "3600")
    new.cli("job", "create", "backup", "--", "test", "-e", str(flag))
    # Each pair: which node runs the job, and whether it works.
    for place, works in ((1, 0), (0, 0), (0, 1), (1, 1), (0, 0), (1, 0), (1, 1)):
        flag.touch() if works else flag.unlink(missing_ok=True)
        new.make(f"/nodes/{ids[1 - place]}/drain", {})
        until(lambda: _states(new) == ["draining", "up"], 20, "one node takes runs")
        new.cli("job", "run", "backup", "--wait", check=False)
        assert new.runs("&job=backup")[0]["node"] == ids[place]
        new.make(f"/nodes/{ids[1 - place]}/resume", {})
        until(lambda: _states(new) == ["up", "up"], 20, "both nodes take runs")
        until(lambda: not new.runs("&job=ops&state=queued,claimed,running"), 20, "all is sent")
    assert [mail["subject"] for mail in server.wait(4)] == [
        "backup failed",
        "backup works again",
    ] * 2


def _started_at(node: dict[str, str]) -> str:
    return node["started_at"]


def _states(node: NodeProcess) -> list[str]:
    return sorted(one["state"] for one in node.call("GET", "/nodes")[1]["data"])
