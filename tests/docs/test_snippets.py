"""What pages show in Python, JavaScript, JSON and unit files works as shown."""

import base64
import configparser
import hashlib
import hmac
import http.server
import json
import re
import subprocess
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest

from everbell.config.fields import all_fields
from everbell.config.schema import Settings
from everbell.domain.jobs.actions import Action
from support.manual.pages import PAGES, ROOT, Shell, blocks, steps

CALLBACKS = ROOT / "docs" / "how-to" / "callbacks.md"
SECRET = b"a secret of thirty-two bytes, ok"
BODY = b'{"job": {}, "run": {}}'


def shown(page: Path) -> str:
    return page.relative_to(ROOT).as_posix()


def signed(body: bytes, secret: bytes = SECRET, age_s: int = 0) -> dict[str, str]:
    stamp = str(int(time.time()) - age_s)
    text = f"17-1763712000000000.{stamp}.".encode() + body
    digest = hmac.digest(secret, text, hashlib.sha256)
    return {
        "webhook-id": "17-1763712000000000",
        "webhook-timestamp": stamp,
        "webhook-signature": "v1,AAAA v1," + base64.b64encode(digest).decode(),
    }


# Signed when the test is run: a signature is good for minutes only. The secret, the age, the body
# that arrives, and the expected error.
CASES = [
    (SECRET, 0, BODY, ""),
    (SECRET, 0, BODY + b" ", "bad signature"),
    (b"another", 0, BODY, "bad signature"),
    (SECRET, 3600, BODY, "too old"),
]


@pytest.mark.parametrize(("secret", "age_s", "body", "error"), CASES)
def test_the_check_in_python(secret: bytes, age_s: int, body: bytes, error: str) -> None:
    headers = signed(BODY, secret, age_s)
    space: dict[str, Any] = {}
    exec(blocks(CALLBACKS, "python")[0].text, space)
    if error:
        with pytest.raises(ValueError, match=error):
            space["verify"](SECRET, headers, body)
    else:
        space["verify"](SECRET, headers, body)


@pytest.mark.e2e
@pytest.mark.timeout(120)
def test_the_printed_secret_verifies_a_real_callback(tmp_path: Path) -> None:
    requests = []

    class Receiver(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            requests.append((self.headers, self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(204)
            self.end_headers()

    (tmp_path / "reader").mkdir()
    with (
        closing(Shell(tmp_path / "reader")) as shell,
        http.server.HTTPServer(("127.0.0.1", 0), Receiver) as server,
    ):
        shell.run("everbell init")
        [secret, *_], _ = shell.run("everbell project secret default 2> /dev/null")
        shell.run(f"everbell job create a --every 1s --http http://127.0.0.1:{server.server_port}")
        shell.run("everbell start 2> node.log &")
        server.timeout = 60
        server.handle_request()
    space: dict[str, Any] = {}
    exec(blocks(CALLBACKS, "python")[0].text, space)
    space["verify"](base64.b64decode(secret.removeprefix("whsec_")), *requests[0])


@pytest.mark.requires("node")
def test_the_check_in_node() -> None:
    program = (
        blocks(CALLBACKS, "javascript")[0].text
        + """
for (const [headers, body] of JSON.parse(process.argv[1])) {
  try { verify(Buffer.from(process.argv[2]), headers, Buffer.from(body)); console.log('') }
  catch (error) { console.log(error.message) }
}
"""
    )
    cases = json.dumps([[signed(BODY, key, age_s), body.decode()] for key, age_s, body, _ in CASES])
    done = subprocess.run(
        ["node", "-e", program, cases, SECRET.decode()],
        capture_output=True, text=True, check=True, timeout=30,
    )  # fmt: skip
    assert done.stdout.splitlines() == [error for *_, error in CASES]


def test_every_python_block_is_python() -> None:
    for page in PAGES:
        for block in blocks(page, "python"):
            compile(block.text, f"{shown(page)}:{block.line}", "exec")


def test_every_json_block_is_json_and_actions_are_actions() -> None:
    for page in PAGES:
        for block in blocks(page, "json"):
            value = json.loads(block.text)
            if "kind" in value:
                msgspec.convert(value, Action)


def test_the_unit_file_starts_a_node_and_waits_for_its_runs() -> None:
    text = (ROOT / "deploy" / "everbell.service").read_text()
    unit = configparser.ConfigParser(strict=False, interpolation=None)
    unit.optionxform = str  # type: ignore[assignment,method-assign]
    unit.read_string(text)
    service = unit["Service"]
    assert re.fullmatch(r"/\S+/everbell start", service["ExecStart"])
    execution = Settings().execution
    longest = execution.shutdown_grace + execution.kill_grace
    assert float(service["TimeoutStopSec"]) > longest
    assert service["KillMode"] == "process"
    assert service["RestartKillSignal"] == "SIGUSR2"


def test_the_index_or_the_page_for_maintainers_links_every_page() -> None:
    linked = {
        (index.parent / link.partition("#")[0]).resolve()
        for index in (ROOT / "docs/index.md", ROOT / "CONTRIBUTING.md")
        for link in re.findall(r"\]\(([^)]+)\)", index.read_text())
    }
    assert [shown(page) for page in PAGES if page not in linked and page.name != "index.md"] == []


def test_containers_use_settings_and_commands_that_exist() -> None:
    files = [(ROOT / name).read_text() for name in ("Dockerfile", "compose.yaml")]
    named = set(re.findall(r"\b(EVERBELL_[A-Z_]+)\b", "".join(files)))
    known = {field.env for field in all_fields().values()} | {"EVERBELL_SECRET_KEY"}
    assert len(named) > 3
    assert named <= known
    commands = [
        step.command.partition(" everbell everbell ")[2]
        or step.command.partition(" one everbell ")[2]
        for block in blocks(ROOT / "docs" / "how-to" / "containers.md", "console")
        if block.info == "containers"
        for step in steps(block)
    ]
    listed = (ROOT / "docs" / "reference" / "cli.md").read_text()
    used = {" ".join(words.split()[:2]) for words in commands if words}
    assert len(used) > 1
    assert [words for words in used if f"`everbell {words}" not in listed] == []
