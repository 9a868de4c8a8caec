"""Alerts with a real mail server that is down or silent, and a node that is killed.

An alert is a job (here `ops`), and each of its messages is a run. It reports the first event of a
period at once, and the rest in a summary at the period's end. With `--per-hour 3600`, a period
lasts 2 s. The mail `server` is down until a test starts it. `server.wait(n)` waits for at least n
mails, and returns all that have arrived.
"""

import json
import re
import time
from collections.abc import Callable, Iterator
from email.message import EmailMessage
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest

from everbell.cli.messages import EXIT_RUN_FAILED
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


def body_of(mail: EmailMessage, subtype: str) -> str:
    return mail.get_body((subtype,)).get_content()


def of_each_message(node: NodeProcess, field: str) -> list[object]:
    """Return a field of each run of the alert `ops`, newest first."""
    return [run[field] for run in node.runs("&job=ops")]


def test_mail_says_what_failed_and_is_sent_once_though_the_server_was_down(
    node: NodeProcess, server: MailServer
) -> None:
    created = node.cli("alert", "create", "ops", "--to", "ops@example.com", "--per-hour", "3600")
    assert created == "alert 1 `ops` created\n"
    assert "ops@example.com" in node.cli("alert", "list")

    # A job fails while the mail server is down.
    node.cli("job", "create", "backup", "--", "sh", "-c", "echo disk full; test -e ok")
    node.cli("job", "run", "backup", "--wait", check=False)
    until(lambda: 2 in of_each_message(node, "attempt"), 20, "the message is retried")

    # The mail arrives once the server is up.
    server.start()
    [mail] = server.wait(1)
    assert mail["subject"] == "backup failed: exit code 1: disk full"
    assert mail["from"] == "Everbell <cron@example.com>"
    assert mail["to"] == "ops@example.com"
    assert "    disk full\r\n" in body_of(mail, "plain")
    assert "everbell run logs 2-" in body_of(mail, "plain")  # `backup` is job 2
    assert "disk full" in body_of(mail, "html")

    # The period's summary has nothing to add, so no second mail is sent.
    sent_and_skipped = {"succeeded", "skipped"}
    until(lambda: set(of_each_message(node, "state")) == sent_and_skipped, 20, "a skipped summary")
    assert len(server.wait(1)) == 1


def test_mail_about_an_imported_line_has_no_password(
    node: NodeProcess, server: MailServer, tmp_path: Path
) -> None:
    server.start()
    node.cli("alert", "create", "ops", "--to", "ops@example.com")
    (tmp_path / "tab").write_text("MAILTO=\n@yearly false --password=S3CRETa1 shop\n")
    node.cli("import", "crontab", str(tmp_path / "tab"))

    node.cli("job", "run", "2", "--wait", check=False)

    [mail] = server.wait(1)
    assert mail["subject"].startswith("false-password-shop failed")
    assert "S3CRETa1" not in body_of(mail, "plain") + body_of(mail, "html")


FAIL_WITHOUT_THE_FILE = (
    "test -e $0 && exit; "
    # On stderr: a progress display that is overwritten, a color code, and the secret.
    r'printf "9%%\r\033[31m$T is wrong\n" >&2; '
    # On stdout: a later line, which is not error output.
    "echo end; exit 1"
)


def test_the_title_has_the_last_line_of_error_output_without_secrets(
    node: NodeProcess, server: MailServer
) -> None:
    server.start()
    file = node.directory / "token"
    file.write_text("swordfish")
    node.cli("secret", "set", "TOKEN", "--file", str(file))
    node.cli("alert", "create", "ops", "--to", "ops@example.com")
    command = ("sh", "-c", FAIL_WITHOUT_THE_FILE, str(file))
    node.cli("job", "create", "backup", "--env", "T=${secret.TOKEN}", "--", *command)

    # The job succeeds once, and then fails.
    node.cli("job", "run", "backup", "--wait")
    file.unlink()
    node.cli("job", "run", "backup", "--wait", check=False)

    # The title has the error, with a mask in place of the secret.
    [mail] = server.wait(1)
    error = mail["subject"].removeprefix("backup failed: ")
    assert re.fullmatch(r"exit code 1: \S+ is wrong", error)
    assert "swordfish" not in error

    # The body says that nothing has changed since the success.
    assert re.search("Since then +same version and machine", body_of(mail, "plain"))

    # The command line shows the same error as the title.
    assert error in node.cli("why", "backup")
    assert error in node.cli("status", check=False)


def test_a_test_message_says_why_it_was_not_sent(node: NodeProcess, server: MailServer) -> None:
    node.cli("alert", "create", "ops", "--to", "ops@example.com")

    tested = program.run(["alert", "test", "ops"], node.directory)

    assert tested.returncode == EXIT_RUN_FAILED
    assert f"not sent: mail server 127.0.0.1:{server.port}" in tested.stderr
    until(lambda: of_each_message(node, "state")[0] == "cancelled", 60, "it is not retried")


def test_only_addresses_that_have_not_received_a_message_get_it_again(
    node: NodeProcess, server: MailServer, hook: Hook
) -> None:
    server.start()
    node.cli("alert", "create", "ops", "--to", "ops@example.com", "--to", hook.url)
    node.cli("job", "create", "backup", "--", "sh", "-c", "echo disk full; exit 3")

    node.cli("job", "run", "backup")

    # The hook refuses the first request, and gets the message again.
    until(lambda: len(hook.bodies) == 2, 30, "the request is repeated")
    message = json.loads(hook.bodies[1])["job"]["data"]
    assert message["title"] == "backup failed: exit code 3: disk full"
    [event] = message["events"]
    assert event["event"] == "failure"
    assert event["code"] == 3
    assert event["output"] == "disk full"

    # The mail server has accepted the first attempt, and gets no second one.
    assert len(server.wait(1)) == 1


def test_a_message_that_is_sent_again_after_kill_9_has_the_same_id(
    node: NodeProcess, server: MailServer
) -> None:
    # While this file exists, the server stores a mail but doesn't confirm it.
    silence = server.inbox / "silent"
    server.start()
    silence.touch()
    node.cli("alert", "create", "ops", "--to", "ops@example.com")
    node.cli("job", "run", "ops")
    server.wait(1)

    node.kill()
    silence.unlink()
    node.start()

    first, second = server.wait(2)
    assert first["message-id"] == second["message-id"]


def test_a_node_that_starts_jobs_on_time_calls_the_outside_monitor(
    new_node: Callable[..., NodeProcess], hook: Hook
) -> None:
    config = f'{FAST_NODE}\n[notifications]\nheartbeat_url = "{hook.url}"\n'

    new_node(config=config).start()

    until(lambda: hook.bodies == [b""], 20, "the node has called the monitor")


def count_reported_failures(server: MailServer) -> int:
    """Add up the subjects. Each names one job, as in `job7 failed`, or begins with a count."""
    total = 0
    for mail in server.wait(0):
        subject = str(mail["subject"])
        names_one_job = re.fullmatch(r"job\d+ failed", subject)
        total += 1 if names_one_job else int(subject.split()[0])
    return total


@pytest.mark.deep
def test_a_thousand_failures_are_all_counted_in_a_few_mails(
    node: NodeProcess, server: MailServer
) -> None:
    # 360 mails per hour allow two mails in each period of 20 s.
    mails_per_period, period_s = 2, 20
    server.start()
    node.cli("alert", "create", "ops", "--to", "ops@example.com", "--per-hour", "360")
    action = {"kind": "command", "argv": ["false"]}
    fails_once = {"action": action, "schedule": "@every 2s", "repeat": False}
    jobs = [{"name": f"job{number}", **fails_once} for number in range(1000)]

    began_s = time.monotonic()
    node.make("/api/v1/jobs", jobs)
    until(lambda: count_reported_failures(server) >= 1000, 270, "all failures are reported")

    assert count_reported_failures(server) == 1000
    periods_begun = 1 + (time.monotonic() - began_s) // period_s
    mails = server.wait(2)
    assert len(mails) <= mails_per_period * periods_begun


def node_ids_oldest_first(node: NodeProcess) -> list[str]:
    _, response = node.call("GET", "/nodes")
    by_start = sorted(response["data"], key=lambda listed: listed["started_at"])
    return [listed["id"] for listed in by_start]


def node_states(node: NodeProcess) -> list[str]:
    _, response = node.call("GET", "/nodes")
    return sorted(listed["state"] for listed in response["data"])


def run_backup(api: NodeProcess, *, on: str, drain: str) -> None:
    """Run `backup` on one node by draining the other, and wait until all messages are sent."""
    api.make(f"/nodes/{drain}/drain", {})
    until(lambda: node_states(api) == ["draining", "up"], 20, "one node takes runs")

    api.cli("job", "run", "backup", "--wait", check=False)
    newest_run = api.runs("&job=backup")[0]
    assert newest_run["node"] == on

    api.make(f"/nodes/{drain}/resume", {})
    until(lambda: node_states(api) == ["up", "up"], 20, "both nodes take runs")
    until(lambda: not api.runs("&job=ops&state=queued,claimed,running"), 20, "all is sent")


def test_nodes_of_two_releases_report_each_failure_and_recovery_once(
    server: MailServer, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    # An old and a new node share a database. The job `backup` fails unless a file exists.
    server.start()
    old = ReleasedNode(PREVIOUS, tmp_path / "cluster")
    with (old.directory / "everbell.toml").open("a") as config:
        config.write(CONFIG.replace("MAIL", str(server.port)).format())
    new = old.sibling()
    for node in (old, new):
        request.addfinalizer(node.close)
        node.start()
    old_id, new_id = node_ids_oldest_first(new)
    needed_file = tmp_path / "works"
    new.cli("alert", "create", "ops", "--to", "ops@example.com", "--per-hour", "3600")
    new.cli("job", "create", "backup", "--", "test", "-e", str(needed_file))

    # The job fails on the new node, and then on the old one.
    run_backup(new, on=new_id, drain=old_id)
    run_backup(new, on=old_id, drain=new_id)

    # It recovers on the old node, and also works on the new one.
    needed_file.touch()
    run_backup(new, on=old_id, drain=new_id)
    run_backup(new, on=new_id, drain=old_id)

    # It fails on the old node, and then on the new one.
    needed_file.unlink()
    run_backup(new, on=old_id, drain=new_id)
    run_backup(new, on=new_id, drain=old_id)

    # It recovers on the new node.
    needed_file.touch()
    run_backup(new, on=new_id, drain=old_id)

    subjects = [mail["subject"] for mail in server.wait(4)]
    assert subjects == [
        "backup failed",
        "backup works again",
        "backup failed",
        "backup works again",
    ]
