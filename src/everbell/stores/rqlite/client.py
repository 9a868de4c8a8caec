"""Sends statements over HTTP to the nodes of an rqlite cluster, until one of them answers.

In this module, a *node* is a process of rqlite, identified by its position among the addresses. Any
node accepts a request, and passes it to the *leader*, which orders all writes. The client stays
with its *current* node until that node fails.

A reply is *clear* if it says what happened to the statements. Without one, they may have been
executed, and the client sends them again.
"""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any

import aiohttp
import msgspec

from everbell.config.addresses import RqliteAddress
from everbell.core.libraries import untraced
from everbell.domain.basic_login import basic_login
from everbell.domain.cluster.replication import Replication
from everbell.domain.errors import (
    ConfigError,
    NoQuorum,
    RequestTooLarge,
    StoreCorrupt,
    StoreUnavailable,
    StoreUnknownOutcome,
)
from everbell.ports.clock import Clock, Entropy
from everbell.stores.rqlite.statements import Result, Statement
from everbell.stores.sqlite.errors import translated

LEADER_S = 2
"""How long a node waits for a leader that doesn't answer."""
ANSWER_S = 10.0
"""Time limit for the reply of a node."""
START_S = 2.0
"""A node that was killed is running again after this time."""
SLOW_S = 0.2
"""How often to check for a new leader while a reply is missing."""
PAUSE_MIN_S = 0.02
PAUSE_MAX_S = 0.25
"""The pause between two tries of a request doubles from the minimum to the maximum."""
_HEADERS = {"Content-Type": "application/json"}
QUORUM = "more than half of its nodes must be running; it recovers automatically"
_NO_LEADER = ("not leader", "leader not found", "leadership lost")
_DISK = ("database or disk is full", "disk I/O error")
"""Errors of the leader alone: the other nodes may have stored the change."""
_LONG = aiohttp.ClientTimeout(total=None, sock_connect=1.0, sock_read=60.0)
_TRANSFER = "timeout=24h"
"""Without this, a follower allows only 30 s to move the database from or to the leader."""
_SHORT = aiohttp.ClientTimeout(total=1.0)
_SQLITE_HEADER_BYTES = 100
_QUERY = f"/db/query?timeout={LEADER_S}s&level="
CHANGES: Statement = ["SELECT number FROM changes"]
"""Reads the *change counter*, which ordinary writes increase (``schema``)."""


class _Answer(msgspec.Struct):
    results: list[Result] = []
    error: str = ""


class _Leader(msgspec.Struct):
    addr: str


class _Transport(msgspec.Struct):
    leader_commit_index: int
    """The end of the leader's log, from its last message. 0 if that message was a heartbeat."""


class _Raft(msgspec.Struct):
    state: str
    commit_index: int
    transport: _Transport


class _StoreStatus(msgspec.Struct):
    open: object = True
    """Only False says something: for an open store, rqlite 8 sends an empty object."""


class _LogStatus(msgspec.Struct):
    raft: _Raft
    fsm_index: int
    """The last entry that SQLite has executed. Raft's ``applied_index`` includes waiting ones."""


class _Member(msgspec.Struct):
    reachable: bool = False
    leader: bool = False


class _NotExecuted(Exception):
    """The node did nothing."""


class _NotRunning(_NotExecuted):
    """The node refused the connection."""


class _TooLarge(_NotExecuted):
    """The node, or a proxy in front of it, refused the size of the request."""


class _UnknownOutcome(Exception):
    """There was no clear reply, so the statements may have been executed."""


def _has_all_pages(path: Path) -> bool:
    """Return whether an SQLite file is as long as its header says (sqlite.org/fileformat.html)."""
    with path.open("rb") as file:
        header = file.read(_SQLITE_HEADER_BYTES)
    page_bytes = int.from_bytes(header[16:18])
    if page_bytes == 1:  # stands for the largest size, which doesn't fit into two bytes
        page_bytes = 65_536
    page_count = int.from_bytes(header[28:32])
    return path.stat().st_size >= max(page_count * page_bytes, _SQLITE_HEADER_BYTES)


class Client:
    """Connections to a cluster. ``patience_s`` is how long to retry before a call fails."""

    def __init__(
        self,
        address: RqliteAddress,
        clock: Clock,
        entropy: Entropy,
        *,
        tls: ssl.SSLContext | None = None,
        patience_s: float = 5.0,
        hint: str = "",
    ) -> None:
        self.clock = clock
        self._entropy = entropy
        self._nodes = address.nodes
        self._current = 0
        # While a reply is overdue, `_post_to_leader` keeps calling `leader`, which also shows
        # whether the current node responds at all. `_silent` has the nodes that failed their last
        # such check. `_answering` is the node that passed the latest check; None = it failed.
        self._silent: set[int] = set()
        self._answering: int | None = None
        self._patience_s = patience_s
        self._is_down = False  # whether the last request ran out of tries
        self._seen_changes = 0  # the highest change counter that a weak read has returned
        self._awaited_index: int | None = None  # see `is_caught_up`
        self._leader = ""
        self._ask_leader_at_s = 0.0
        self._hint = hint or QUORUM
        headers = dict(_HEADERS)
        if address.username:
            headers["Authorization"] = basic_login(address.username, address.password)
        session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=tls or True, limit=64),
            headers=headers,
            timeout=aiohttp.ClientTimeout(total=ANSWER_S, sock_connect=1.0),
            trust_env=False,
        )
        self._session = untraced(session)

    @property
    def where(self) -> str:
        """The cluster's addresses, for messages."""
        return ", ".join(self._nodes)

    def new_id(self) -> str:
        """Return an id for a batch that may be sent several times, but must happen once."""
        return self._entropy.token_bytes(12).hex()

    async def close(self) -> None:
        """Close the connections."""
        await self._session.close()

    async def query(self, statements: Sequence[Statement], *, level: str = "weak") -> list[Result]:
        """Run queries at a read level, and return one result for each.

        - ``weak`` may miss the latest changes for a moment after a change of leader.
        - ``strong`` never misses a change, but costs as much as a write.
        - ``none`` is like ``weak``, but if too few nodes are running, one node answers from its
          own copy of the database.
        """
        try:
            if level == "strong":
                return await self._send(f"{_QUERY}strong", statements, stores=False)
            return await self._weak_query(statements)
        except StoreUnavailable:
            if level != "none":
                raise
            results = await self._send(f"{_QUERY}none", statements, stores=False)
            if any(result.error for result in results):
                raise  # it started after the others were lost, and has no tables yet
            return results

    async def _weak_query(self, statements: Sequence[Statement]) -> list[Result]:
        """Read at the level ``weak``; repeat with ``strong`` if the result is visibly outdated."""
        seen_changes = self._seen_changes
        replies = await self._send(f"{_QUERY}weak", [CHANGES, *statements], stores=False)
        counter, *results = replies
        if counter.values and not any(reply.error for reply in replies):
            [[changes]] = counter.values
            if changes >= seen_changes:
                self._seen_changes = max(self._seen_changes, changes)
                return results
        # A leader that has just started still replays its log: jobs would seem deleted.
        results = await self.query(statements, level="strong")
        self._seen_changes = 0  # after a restore, the counter really is smaller
        return results

    async def is_caught_up(self) -> bool:
        """Return whether a node has applied all changes from before it first reached a leader.

        Later changes don't count, because a node under load is always a little behind.
        """
        try:
            if self._awaited_index is None:
                self._awaited_index = await self._end_of_leaders_log()
            status = await self._log_status()
        except StoreUnavailable:
            return False
        return status.fsm_index >= self._awaited_index

    async def _end_of_leaders_log(self) -> int:
        """Return the index of the leader's last committed entry. Raises StoreUnavailable."""
        async with self._call("GET", f"/readyz?sync&timeout={LEADER_S}s"):
            pass
        raft = (await self._log_status()).raft
        # A follower receives the log in parts, and `sync` may succeed after the first part. So its
        # own `commit_index` can be far behind the leader's.
        is_leader = raft.state == "Leader"
        end_index = raft.commit_index if is_leader else raft.transport.leader_commit_index
        if end_index == 0:
            raise StoreUnavailable("the end of the leader's log is unknown", hint="try again")
        # `fsm_index` only advances with log entries that SQLite executes. If the log ends with an
        # election or a join, it would never reach `end_index`. A strong read appends an entry
        # that SQLite does execute.
        await self.query([["SELECT 1"]], level="strong")
        return end_index

    async def _log_status(self) -> _LogStatus:
        async with self._call("GET", "/status?key=store") as reply:
            body = await reply.read()
        # While a member starts or stops, its status has no other field.
        if msgspec.json.decode(body, type=_StoreStatus).open is False:
            raise StoreUnavailable("rqlite's database isn't open", hint="try again")
        return msgspec.json.decode(body, type=_LogStatus, strict=False)

    async def leader(self) -> str:
        """Return the address of the last leader that a node reported; "" = none so far.

        If the node doesn't answer, later calls go to the next one.
        """
        if self.clock.monotonic() < self._ask_leader_at_s:
            return self._leader
        self._ask_leader_at_s = self.clock.monotonic() + SLOW_S
        node = self._current
        try:
            async with self._call("GET", "/status?key=store.leader", timeout=_SHORT) as reply:
                body = await reply.read()
        except StoreUnavailable as error:
            # An error without `__cause__` is an HTTP refusal, so the node did answer. The login may
            # lack the right to read /status.
            if error.__cause__ is not None:
                self._silent.add(node)
                self._answering = None
                self._switch_from(node)
                return self._leader
        else:
            with contextlib.suppress(msgspec.DecodeError):
                self._leader = msgspec.json.decode(body, type=_Leader).addr or self._leader
        self._silent.discard(node)
        self._answering = node
        return self._leader

    def _next_node(self, untried: set[int]) -> int:
        """Return the node that a call tries next. Other calls may have switched past one."""
        if untried and self._current not in untried:
            return min(untried)
        return self._current

    def _switch_from(self, node: int) -> None:
        """Continue with the next node, unless another call has already left this one."""
        if self._current == node:
            self._current = (node + 1) % len(self._nodes)

    async def replication(self) -> Replication:
        """Return the members that vote; each has a second to answer. Raises StoreUnavailable."""
        async with self._call("GET", "/nodes?timeout=1s") as reply:
            members = msgspec.json.decode(await reply.read(), type=dict[str, _Member])
        leader = next((name for name, member in members.items() if member.leader), "")
        unreachable = sorted(name for name, member in members.items() if not member.reachable)
        return Replication(
            leader=leader, members=tuple(sorted(members)), unreachable=tuple(unreachable)
        )

    async def transact(
        self, statements: Sequence[Statement], *, stores: bool = True
    ) -> list[Result]:
        """Write and read in one transaction; an error undoes all of it.

        The transaction may be executed several times, because it is sent again if a reply is lost.
        Pass ``stores=False`` if the last statement always fails, so that nothing can be stored.
        Raises StoreUnavailable (nothing was done), StoreUnknownOutcome.
        """
        path = f"/db/request?transaction&timeout={LEADER_S}s"
        return await self._send(path, statements, stores=stores)

    async def execute(self, statements: Sequence[Statement]) -> list[Result]:
        """Write in one transaction, like ``transact``, but without rows in the reply."""
        path = f"/db/execute?transaction&timeout={LEADER_S}s"
        return await self._send(path, statements, stores=True)

    async def remove_member(self, name: str) -> None:
        """Remove a node that is gone from the cluster, so that it no longer counts as missing.

        Raises StoreUnavailable.
        """
        async with self._call("DELETE", "/remove", data=msgspec.json.encode({"id": name})):
            pass

    async def download(self, target: Path) -> None:
        """Write the database to a new file. Raises StoreUnavailable, OSError."""
        async with self._call("GET", f"/db/backup?{_TRANSFER}", timeout=_LONG) as reply:
            with target.open("xb") as file:
                async for part in reply.content.iter_chunked(1 << 20):
                    file.write(part)
        # A follower that loses the leader ends its response as if it were complete.
        if not _has_all_pages(target):
            message = f"the download of the database from rqlite is incomplete ({self.where})"
            raise StoreUnavailable(message, hint="try again, if possible on the leader")

    async def upload(self, data: bytes) -> None:
        """Replace the database by the content of an SQLite file.

        Raises StoreCorrupt if it is something else, which rqlite would execute as SQL;
        StoreUnavailable.
        """
        if not data.startswith(b"SQLite format 3\0"):
            raise StoreCorrupt("this is not an SQLite database", hint="name a backup")
        headers = {"Content-Type": "application/octet-stream"}
        path = f"/db/load?{_TRANSFER}"
        async with self._call("POST", path, data=data, headers=headers, timeout=_LONG):
            pass

    @contextlib.asynccontextmanager
    async def _call(
        self, method: str, path: str, **options: Any
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Send one HTTP request to the current node, without retries. Raises StoreUnavailable."""
        url = self._nodes[self._current] + path
        try:
            async with self._session.request(method, url, **options) as reply:
                if reply.status != 200:
                    message = f"rqlite refused {path[1:]}: {(await reply.text()).strip()[:200]}"
                    raise StoreUnavailable(message, hint=QUORUM)
                yield reply
        except (aiohttp.ClientError, TimeoutError) as error:
            message = f"rqlite did not complete {path[1:]}: {type(error).__name__} {error}"
            raise StoreUnavailable(message, hint="try again") from error

    async def _send(
        self, path: str, statements: Sequence[Statement], *, stores: bool
    ) -> list[Result]:
        """Send statements to one node after another until there is a clear reply.

        ``stores``: whether the statements can change anything.
        If the previous call got no clear reply, this call tries each node only once.
        """
        with translated(self.where):
            body = msgspec.json.encode(statements)
        begun_s = self.clock.monotonic()
        until_s = begun_s + (0.0 if self._is_down else self._patience_s)
        pause_s = PAUSE_MIN_S
        may_be_done = False
        untried = set(range(len(self._nodes)))
        while True:
            node = self._next_node(untried)
            untried.discard(node)
            try:
                results = await self._post_to_leader(node, path, body)
            except _TooLarge as error:
                problem = str(error)
                if not may_be_done:
                    message = f"rqlite refused a request of {len(body)} bytes ({self.where})"
                    hint = "raise the limit on requests of the proxy in front of it"
                    raise RequestTooLarge(message, hint=hint) from error
            except _NotRunning as error:
                problem = str(error)
                # A node that was killed is back within `START_S`, so don't wait longer for it.
                until_s = min(until_s, begun_s + START_S)
            except _NotExecuted as error:
                problem = str(error)
            except _UnknownOutcome as error:
                problem = str(error)
                may_be_done = stores
            else:
                # A single node can answer at the level `none` while the cluster is down.
                if path != f"{_QUERY}none":
                    self._is_down = False
                return results
            self._switch_from(node)
            if self.clock.monotonic() >= until_s and not untried:
                break
            await self.clock.sleep(pause_s)
            pause_s = min(pause_s * 2, PAUSE_MAX_S)
        self._is_down = True
        if may_be_done:
            message = f"rqlite gave no clear answer ({self.where}): {problem}"
            raise StoreUnknownOutcome(message, hint="read again before trying again")
        if problem.startswith(_NO_LEADER):
            message = "this node is read-only and starts no runs: it reaches too few other nodes"
            raise NoQuorum(message, hint=QUORUM)
        message = f"rqlite is unavailable ({self.where}): {problem}"
        raise StoreUnavailable(message, hint=self._hint)

    async def _post_to_leader(self, node: int, path: str, body: bytes) -> list[Result]:
        """Send a request, and stop waiting for its reply if the leader or the node is replaced.

        A machine that has failed never answers, so the request would wait for its whole time limit.
        """
        leader = self._leader
        answer = asyncio.create_task(self._post(self._nodes[node] + path, body))
        try:
            while True:
                await asyncio.wait([answer], timeout=SLOW_S)
                if answer.done():
                    return answer.result()
                latest_leader = await self.leader()
                if answer.done():  # it arrived during that check
                    return answer.result()
                if leader and latest_leader != leader:
                    raise _UnknownOutcome("the leader has changed")
                # Give up on a silent node only if the one that we switched to has answered. On a
                # busy machine all nodes are slow, and sending again would only add work.
                has_replacement = self._current != node and self._answering == self._current
                if node in self._silent and has_replacement:
                    problem = f"{self._nodes[node]} doesn't answer"
                    raise _UnknownOutcome(problem)
                leader = latest_leader
        finally:
            answer.cancel()

    async def _post(self, url: str, body: bytes) -> list[Result]:
        """Send a request once. Raises _NotExecuted, _UnknownOutcome, ConfigError (login)."""
        try:
            async with self._session.post(url, data=body) as reply:
                text = await reply.read()
                status = reply.status
        except aiohttp.ClientConnectorError as error:
            raise _NotRunning(str(error)) from error
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            raise _UnknownOutcome(f"{type(error).__name__} {error}".strip()) from error
        if status == 401:
            message = f"rqlite refused the login ({self.where})"
            raise ConfigError(message, hint="check user and password in database.url")
        if status == 413:
            raise _TooLarge("the request is too large")
        if status == 503:
            raise _NotExecuted(text.decode(errors="replace").strip())
        if status == 500 and text.startswith(b"leader address: leader not found"):
            raise _NotExecuted("leader not found")  # as rqlite 8.43 answers; others use 503
        if status != 200:
            raise _UnknownOutcome(f"HTTP {status} {text.decode(errors='replace')[:200]}")
        try:
            answer = msgspec.json.decode(text, type=_Answer)
        except msgspec.DecodeError as error:
            raise _UnknownOutcome("the reply is not from rqlite") from error
        if answer.error:
            raise _UnknownOutcome(answer.error)
        last_error = answer.results[-1].error if answer.results else ""
        if last_error.startswith(_NO_LEADER + _DISK):
            raise _UnknownOutcome(last_error)
        return answer.results
