"""The attackers of ``suite.py``: each process does what a hostile client or target would do.

``attackers.py NAME SECONDS`` reads a line of JSON (the node's port, and the headers of an
administrator and of a tenant's two keys), prepares, prints ``ready``, attacks after another line,
and prints a count of each response. Everything is limited to the given time, and to 127.0.0.1.

An attack is a generator; the code before its ``yield`` is preparation. The administrator creates
commands, so that the attack also works if tenants can't create them.
"""

import collections
import http.client
import json
import os
import re
import socket
import socketserver
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import urlencode

COSTLY = {"schedule": "5 4 * * *", "exclude": ["00:00-23:59"]}
"""A schedule that never runs. The node has to search through years to find that out."""
BODY = 8_000_000
NOT_ALLOWED = {401, 403, 404}


class Attacker:
    """The tenant's keys, the time that is left, and the answers so far."""

    def __init__(self, given: dict[str, Any], seconds: float) -> None:
        self.port: int = given["port"]
        self.keys: dict[str, dict[str, str]] = given["keys"]
        self.seconds = seconds
        self.end = time.monotonic() + 60
        self.answers: collections.Counter[str] = collections.Counter()

    def left(self) -> float:
        """Return the remaining seconds, at least a few."""
        return max(self.end - time.monotonic(), 0.01)

    def send(self, key: str, method: str, path: str, body: Any = None) -> Any:
        """Send a request and return the data of its answer, or None."""
        content = body if isinstance(body, bytes) else json.dumps(body).encode()
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=self.left())
        headers = {**self.keys[key], "content-type": "application/json"}
        try:
            connection.request(method, f"/api/v1{path}", content, headers)
            answer = connection.getresponse()
            raw = answer.read()
        except OSError, http.client.HTTPException:
            self.answers["none"] += 1
            return None
        finally:
            connection.close()
        if answer.status in NOT_ALLOWED:
            os.write(2, f"{method} {path}: {answer.status} {raw[:500]!r}\n".encode())
            os._exit(1)  # from any thread, because the measurement would be useless
        self.answers[str(answer.status)] += 1
        return json.loads(raw).get("data") if answer.status < 300 and len(raw) < BODY else None

    def again(self, connections: int, act: Callable[[], Any]) -> None:
        """Repeat an action on this many connections at once until the time is over."""

        def loop() -> None:
            while time.monotonic() < self.end:
                act()

        threads = [threading.Thread(target=loop, daemon=True) for _ in range(connections)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(self.left() + 1)

    def job(self, action: dict[str, Any], **more: Any) -> str:
        """Create a job of the tenant; return the path that runs it."""
        body = {"name": "attack", "project": "attacker", "action": action, **more}
        made = self.send("admin", "POST", "/jobs", {"overlap": "allow", **body})
        return f"/jobs/{made['id']}/runs"


class Browser:
    """Sends forms of the dashboard, with its cookies and its token."""

    def __init__(self, attacker: Attacker) -> None:
        self._attacker = attacker
        self._address = f"http://127.0.0.1:{attacker.port}/ui/"
        self._opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor()
        )
        self.read_token("sign-in")

    def read_token(self, page: str) -> None:
        """Open a page with a form. The token changes with signing in."""
        html = self._opener.open(self._address + page).read().decode()
        self._token = re.findall(r'name="csrf" value="(\w+)"', html)[0]

    def post(self, page: str, form: str) -> None:
        """Send encoded fields, and count the answer."""
        body = f"csrf={self._token}&{form}".encode()
        try:
            with self._opener.open(self._address + page, body, self._attacker.left()) as answer:
                status = answer.status
        except OSError as error:
            status = getattr(error, "code", "none")
        self._attacker.answers[str(status)] += 1


def busy(attacker: Attacker) -> Iterator[None]:
    """Use a core without attacking, to show the cost of sharing the machine."""
    yield
    while time.monotonic() < attacker.end:
        attacker.answers["rounds"] += 1


def header(attacker: Attacker) -> Iterator[None]:
    """Send an endless header; when the node closes the connection, open the next one."""
    yield

    def act() -> None:
        with socket.create_connection(("127.0.0.1", attacker.port), attacker.left()) as endless:
            endless.sendall(b"GET / HTTP/1.1\r\nx: ")
            while time.monotonic() < attacker.end:
                endless.sendall(b"y" * 65_536)

    while time.monotonic() < attacker.end:
        try:
            act()
        except OSError:
            attacker.answers["closed"] += 1


def schedules(attacker: Attacker) -> Iterator[None]:
    """Create 1,000 jobs with costly schedules in each request."""
    yield
    action = {"kind": "http", "url": "http://127.0.0.1:9/"}
    job = {"project": "attacker", "action": action, "override": "5 4 * * *", "repeat": False}

    def act() -> None:
        stamp = time.monotonic_ns()
        jobs = [{"name": f"{stamp} {number}", **job, **COSTLY} for number in range(1000)]
        attacker.send("write", "POST", "/jobs", jobs)

    attacker.again(1, act)


def previews(attacker: Attacker) -> Iterator[None]:
    """Request previews of a costly schedule on 16 connections, with a key that only reads."""
    yield
    attacker.again(16, lambda: attacker.send("read", "POST", "/schedules/preview", COSTLY))


def interim(attacker: Attacker) -> Iterator[None]:
    """Answer a callback with endless 103 Early Hints."""
    hints = b"HTTP/1.1 103 Early Hints\r\nlink: </a>\r\n\r\n" * 1000
    path = attacker.job({"kind": "http", "url": _target(attacker, hints)})
    yield
    while time.monotonic() < attacker.end:
        attacker.send("write", "POST", path, {})
        time.sleep(1)


def lists(attacker: Attacker) -> Iterator[None]:
    """Request ten lists at once, of 40 jobs with 1.9 MB of data each."""
    action = {"kind": "http", "url": "http://127.0.0.1:9/"}
    for number in range(40):
        job = {"name": f"big {number}", "action": action, "data": "x" * 1_900_000}
        attacker.send("write", "POST", "/jobs", job)
    yield
    attacker.again(10, lambda: attacker.send("read", "GET", "/jobs?limit=200"))


def definitions(attacker: Attacker) -> Iterator[None]:
    """Store jobs with 1.9 MB of data on four connections, as many as the node accepts."""
    job = {"action": {"kind": "http", "url": "http://127.0.0.1:1/"}, "data": "x" * 1_900_000}
    yield

    def act() -> None:
        attacker.send("write", "POST", "/jobs", {"name": f"large {time.monotonic_ns()}", **job})

    attacker.again(4, act)


def commands(attacker: Attacker) -> Iterator[None]:
    """Start 130 commands that take longer than the attack."""
    path = attacker.job({"kind": "command", "argv": ["sleep", str(attacker.seconds + 5)]})
    yield
    for _ in range(130):
        attacker.send("write", "POST", path, {})


def callbacks(attacker: Attacker) -> Iterator[None]:
    """Start 200 callbacks to a target that does not answer."""
    path = attacker.job({"kind": "http", "url": _target(attacker, b"")})
    yield
    for _ in range(200):
        attacker.send("write", "POST", path, {})


def output(attacker: Attacker) -> Iterator[None]:
    """Start ten commands a second that write 2 MB each."""
    path = attacker.job({"kind": "command", "argv": ["sh", "-c", "yes | head -c 2000000"]})
    yield
    while time.monotonic() < attacker.end:
        attacker.send("write", "POST", path, {})
        time.sleep(0.1)


def keys(attacker: Attacker) -> Iterator[None]:
    """Send a job with 8 MB of unknown keys, repeatedly."""
    body = json.dumps({f"key-{number:09}": 0 for number in range(BODY // 20)}).encode()
    yield
    attacker.again(1, lambda: attacker.send("write", "POST", "/jobs", body))


def patterns(attacker: Attacker) -> Iterator[None]:
    """Preview a schedule and a command on which a pattern would backtrack, as a reader."""
    schedule = {"schedule": "on " + "mon," * 45 + "mon 10:00"}
    crontab = {"text": "@daily -" + "c" * 99_000 + "1"}
    yield

    def act() -> None:
        attacker.send("read", "POST", "/schedules/preview", schedule)
        attacker.send("read", "POST", "/crontabs/preview", crontab)

    attacker.again(2, act)


def crontabs(attacker: Attacker) -> Iterator[None]:
    """Preview crontabs with thousands of variables, and of equal lines, as a reader."""
    variables = "".join(f"v{number:x}=\n" for number in range(13_000))
    texts = (variables + "@daily a\n" * 1000, "@daily a\n" * 1000, "@daily a\n" * 11_000)
    yield

    def act() -> None:
        for text in texts:
            attacker.send("read", "POST", "/crontabs/preview", {"text": text})

    attacker.again(2, act)


def holidays(attacker: Attacker) -> Iterator[None]:
    """Ask why a job of each second didn't run on a Saturday, whose slots move to Friday."""
    action = {"kind": "http", "url": "http://127.0.0.1:9/"}
    schedule = "0-59 0-59 0-23 1-31 * *"
    attacker.job(action, schedule=schedule, on_day_off="previous", start_at="2095-01-01T00:00:00Z")
    path = "/jobs/attack/why?at=2095-01-08T12:00:00Z"
    yield
    attacker.again(2, lambda: attacker.send("read", "GET", path))


def numbers(attacker: Attacker) -> Iterator[None]:
    """Send a body with 249,000 of the numbers that are slowest to read, as a reader."""
    body = b'{"schedule": [' + b"1.7e308," * 249_000 + b"0]}"
    yield
    attacker.again(2, lambda: attacker.send("read", "POST", "/schedules/preview", body))


def forms(attacker: Attacker) -> Iterator[None]:
    """Send the dashboard's forms with a field of megabytes."""
    attacker.job({"kind": "http", "url": "http://127.0.0.1:9/"})
    browser = Browser(attacker)
    key = attacker.keys["write"]
    browser.post("sign-in", urlencode({"key": key["x-api-key"], "secret": key["x-secret-key"]}))
    browser.read_token("jobs/new")
    long_forms = {
        "jobs/attack/run": "args=" + "a" * 600_000,
        "jobs/preview": "when=times&exclude=" + "%3A" * (BODY // 3),
        "jobs/new": "when=none&kind=http&description=" + "1%3A00+" * (BODY // 7),
    }
    yield

    def act() -> None:
        for page, form in long_forms.items():
            browser.post(page, form)

    attacker.again(2, act)


def passwords(attacker: Attacker) -> Iterator[None]:
    """Guess passwords at the dashboard's sign-in, each for another name."""
    browser = Browser(attacker)

    def act() -> None:
        browser.post("sign-in", f"name={os.urandom(4).hex()}&password=a-wrong-password")

    yield
    attacker.again(20, act)


def _target(attacker: Attacker, answer: bytes) -> str:
    """Start a target that sends ``answer`` repeatedly (empty: nothing); return its address."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            attacker.answers["called"] += 1
            try:
                while time.monotonic() < attacker.end:
                    if answer:
                        self.request.sendall(answer)
                    else:
                        time.sleep(0.1)
            except OSError:
                attacker.answers["closed"] += 1

    class Server(socketserver.ThreadingTCPServer):
        daemon_threads = True
        request_queue_size = 300

    server = Server(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_address[1]}/"


ATTACKS = {
    attack.__name__: attack
    for attack in (
        busy, header, schedules, previews, interim, lists, definitions, commands, callbacks, output,
        keys, patterns, crontabs, holidays, numbers, forms, passwords,
    )
}  # fmt: skip


def main() -> None:
    """Run one attack."""
    # Real attackers use other machines, so this one only gets CPU time that the node doesn't need.
    os.nice(19)
    name = sys.argv[1]
    seconds = float(sys.argv[2])
    attacker = Attacker(json.loads(sys.stdin.readline()), seconds)
    attack = ATTACKS[name](attacker)
    next(attack)
    print("ready", flush=True)
    sys.stdin.readline()
    attacker.answers.clear()
    attacker.end = time.monotonic() + seconds
    next(attack, None)
    time.sleep(max(attacker.end - time.monotonic(), 0))  # targets keep running until the end
    print(json.dumps(attacker.answers), flush=True)
    os._exit(0)  # without waiting for threads


if __name__ == "__main__":
    main()
