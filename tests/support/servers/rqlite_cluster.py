"""Private rqlite nodes on free loopback ports, for tests and benchmarks.

They use the file named ``rqlited`` that TEST_RQLITED gives, or else the one of `make test-setup`.
"""

import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
from functools import cache
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from everbell.config.addresses import rqlite_address
from everbell.stores.rqlite import Client, RqliteStore
from everbell.stores.rqlite.versions import election_flags, parse_version
from everbell.system import SystemClock, SystemEntropy
from support.processes.free_ports import free_port
from support.requirements import RQLITED, require

PROGRAM = RQLITED
START_S = 20.0
EMPTY_S = 120.0
"""For deleting a test's rows. With 11,000 jobs, a slow and busy machine needs over ten seconds."""
_KEPT = ("fence", "assignment", "changes", "sqlite_sequence")


@cache
def version() -> tuple[int, ...]:
    """Return the version of the program."""
    require("rqlite")
    return parse_version(subprocess.check_output([PROGRAM, "-version"], stderr=subprocess.STDOUT))


def election_options(timeout: str = "1s") -> list[str]:
    """Return the options for the time until an election; the default suits a busy machine."""
    return [f"-{name}={timeout}" for name in election_flags(version())]


async def open_store(url: str, patience_s: float = 30.0) -> RqliteStore:
    """Open the store of a cluster."""
    address = rqlite_address(url)
    client = Client(address, SystemClock(), SystemEntropy(), patience_s=patience_s)
    return await RqliteStore.open(client)


def statistics_script(*, jobs: int, runs: int, queued_runs: int) -> str:
    """Return SQL that gives an empty database the statistics of one with so many rows."""

    def numbers(count: int) -> str:
        return f"(SELECT key + 1 AS n FROM json_each('{[0] * count}'))"

    return f"""
        INSERT INTO projects (id, uuid, name, description, created_us, updated_us)
            VALUES (1, '', '', '', 0, 0);
        INSERT INTO jobs
            (uuid, project_id, name, folded_name, version, enabled, created_us, updated_us)
            SELECT n, 1, n, n, 1, 1, 1, 1 FROM {numbers(jobs)};
        INSERT INTO runs (slot_us, job_id, trigger_id, project_id, version, state, cause, due_us)
            SELECT n, 1 + n % {jobs}, '', 1, 1,
                iif(n <= {queued_runs}, 'queued', iif(n = 2, 'running', 'succeeded')),
                'schedule', n
            FROM {numbers(runs)};
        ANALYZE;
        DELETE FROM runs; DELETE FROM jobs; DELETE FROM projects; DELETE FROM sqlite_sequence
    """


class RqliteNode:
    """One process, and its directory."""

    def __init__(self, number: int, directory: Path) -> None:
        self.id = str(number)
        self.directory = directory / self.id
        self.log = directory / f"{number}.log"
        self.http, self.raft = (f"127.0.0.1:{free_port()}" for _ in range(2))
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, *options: str) -> None:
        """Start the process; it isn't ready yet."""
        require("rqlite")
        addresses = ("-http-addr", self.http, "-raft-addr", self.raft)
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [PROGRAM, "-node-id", self.id, *addresses, "-fk", *election_options("250ms"),
                 *options, self.directory],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )  # fmt: skip

    def end(self, how: signal.Signals = signal.SIGKILL) -> None:
        """Stop the process."""
        process, self.process = self.process, None
        if process is not None:
            process.send_signal(how)
            process.send_signal(signal.SIGCONT)
            process.wait(30)

    def ask(self, path: str, body: Any = None, timeout_s: float = 10) -> Any:
        """Return the answer to a request; raises OSError."""
        data = None if body is None else json.dumps(body).encode()
        request = Request(f"http://{self.http}{path}", data, {"Content-Type": "application/json"})
        with urlopen(request, timeout=timeout_s) as answer:
            return answer.read()


MEMORY = Path("/dev/shm")


class RqliteCluster:
    """One or more nodes that replicate one database, in memory unless it is ``durable``.

    If it is ``steady``, a busy machine rarely causes an election.
    """

    def __init__(self, size: int = 1, *, durable: bool = False, steady: bool = False) -> None:
        fast = not durable and os.access(MEMORY, os.W_OK)
        place = tempfile.mkdtemp(prefix="everbell-rqlite-", dir=MEMORY if fast else None)
        self.directory = Path(place)
        self.nodes = [RqliteNode(number, self.directory) for number in range(1, size + 1)]
        raft = ",".join(node.raft for node in self.nodes)
        self.options = ("-bootstrap-expect", str(size), "-join", raft) if size > 1 else ()
        self._reset = ""
        try:
            for node in self.nodes:
                node.start(*self.options, *(election_options() if steady else ()))
            self.wait()
        except BaseException:
            self.close()
            raise

    @property
    def url(self) -> str:
        """The address for ``database.url``."""
        return "rqlite://" + ",".join(node.http for node in self.nodes)

    async def open_store(self, patience_s: float = 30.0) -> RqliteStore:
        """Open the store. It fails after ``patience_s`` without an answer."""
        return await open_store(self.url, patience_s)

    def wait(self) -> None:
        """Wait until all running nodes know a leader."""
        until = time.monotonic() + START_S
        for node in self.nodes:
            while node.process is not None:
                try:
                    node.ask("/readyz")
                    break
                except (OSError, HTTPError) as error:
                    if node.process.poll() is not None or time.monotonic() > until:
                        log = node.log.read_text(errors="replace")[-2000:]
                        message = f"rqlited is not ready: {error}\n{log}"
                        raise RuntimeError(message) from error
                    time.sleep(0.01)

    def leader(self) -> RqliteNode | None:
        """Return the node that leads now, if it is known."""
        for node in self.nodes:
            try:
                known = json.loads(node.ask("/nodes")) if node.process is not None else {}
            except OSError:
                continue
            for other in self.nodes:
                if known.get(other.id, {}).get("leader"):
                    return other
        return None

    def empty(self) -> None:
        """Delete all rows; the tables stay."""
        if not self._reset:
            found = json.loads(self._send("/db/query?level=strong", _TABLES))
            tables = [name for (name,) in found["results"][0].get("values", ())]
            if not tables:
                return
            # `test_rqlite_statistics` creates and drops the tables with statistics.
            tables = [name for name in tables if not name.startswith("sqlite_stat")]
            deletes = [f"DELETE FROM {name}" for name in reversed(tables) if name not in _KEPT]
            self._reset = "; ".join((*deletes, "DELETE FROM sqlite_sequence",
                "UPDATE fence SET token = 0", _NO_ASSIGNMENT))  # fmt: skip
        self._send("/db/execute?transaction", self._reset)

    def execute(self, script: str) -> None:
        """Run SQL statements in one transaction."""
        answer = self.nodes[0].ask("/db/execute?transaction", [script])
        assert b"error" not in answer, answer

    def _send(self, path: str, sql: str) -> Any:
        """Return the answer to a statement; it is sent again during an election."""
        until = time.monotonic() + START_S
        while True:
            try:
                answer = self.nodes[0].ask(path, [sql], EMPTY_S)
            except HTTPError as error:
                with error:
                    answer = b"error: " + error.read()
            if b"error" not in answer:
                return answer
            assert time.monotonic() < until, answer
            time.sleep(0.1)

    def close(self) -> None:
        """Stop the nodes and remove their directories."""
        for node in self.nodes:
            node.end()
        shutil.rmtree(self.directory, ignore_errors=True)


_TABLES = "SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY rowid"
_NO_ASSIGNMENT = "UPDATE assignment SET epoch = 0, nodes = '[]', owners = '[]'"
