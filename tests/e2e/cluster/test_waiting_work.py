"""Real nodes are killed and paused while runs wait. A real receiver counts what arrives.

Each run sends one HTTP request to a *destination*. A run *waits* if the rate limit or a lack of
connections holds it back. Its request is *in flight* if it has arrived, but has no response yet.
A kill may only affect a run in flight: that run is repeated, or `lost` if it is at-most-once.

Starting the nodes is slow, so each of the two tests is a list of steps. Each `check_...` function
is one scenario, with its own jobs and destinations.
"""

import contextlib
import json
import os
import signal
import threading
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from socketserver import ThreadingMixIn
from typing import Any

import pytest

from support.effort import IS_DEEP, deep_except
from support.processes.nodes import NodeProcess, until
from support.servers.rqlite_cluster import RqliteCluster
from support.versions.releases import PREVIOUS, ReleasedNode

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(300)]

DATABASES = ("sqlite", "postgres", "rqlite")
UNFINISHED = "&state=queued,claimed,running"
MAX_CRASHES = 1
"""A run that is interrupted more often than this is given up as `lost`."""
MAX_CONNECTIONS = 12
BATCH_MAX = 2
BACKLOG = 12
"""How many requests wait for each destination of a `Backlog`."""
STEADY_LEASE_S = 10.0
"""A node must not count as dead because a busy machine has paused it."""
SHORT_LEASE_S = 2.5
"""For the nodes whose lease has to expire during a test."""
ONE_REQUEST = 0.001
"""With this rate, a node sends one request to each destination, and no second one in a test."""
CONFIG = """
server = {{host = "127.0.0.1", port = {port}}}
node = {{heartbeat = 0.3, lease = {lease_s}, roles = {roles}}}
engine = {{poll = 0.2, max_crashes = {max_crashes}}}
callbacks = {{rate = {rate}, burst = 1, max_connections = {connections}, batch_max = {batch_max}}}
"""


class _Handler(BaseHTTPRequestHandler):
    server: Destination

    def do_POST(self) -> None:
        length = int(self.headers["content-length"])
        content = self.rfile.read(length)
        if len(content) < length:
            return  # the node was killed before it had sent the body
        body = json.loads(content)
        callbacks = body if isinstance(body, list) else [body]
        self.server.requests.append([callback["run"]["id"] for callback in callbacks])
        self.server.may_answer.wait()
        with contextlib.suppress(OSError):  # the node may be dead by now
            self.send_response(200)
            self.send_header("content-length", "0")
            self.end_headers()

    def log_message(self, *_: Any) -> None:
        """Log nothing."""


class Destination(ThreadingMixIn, HTTPServer):
    """A service on its own port. ``requests`` has the run ids of each request that arrived."""

    request_queue_size = 128

    def __init__(self, *, hangs: bool) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.action = {"kind": "http", "url": f"http://127.0.0.1:{self.server_port}/"}
        self.requests: list[list[str]] = []
        self.may_answer = threading.Event()
        if not hangs:
            self.may_answer.set()
        threading.Thread(target=self.serve_forever, args=(0.05,)).start()

    def close(self) -> None:
        """Answer the open requests, and stop."""
        self.may_answer.set()
        self.shutdown()
        self.server_close()


def arrivals(*destinations: Destination) -> Counter[str]:
    """Return how often each run has arrived at these destinations."""
    requests = [request for destination in destinations for request in destination.requests]
    return Counter(run_id for request in requests for run_id in request)


def once_each(run_ids: Iterable[str]) -> dict[str, int]:
    return dict.fromkeys(run_ids, 1)


def twice_each(run_ids: Iterable[str]) -> dict[str, int]:
    return dict.fromkeys(run_ids, 2)


class Cluster:
    """The nodes and destinations of one test. ``url`` is that of the database; "" = SQLite.

    ``kill_lease_s`` is the lease of a node that gets killed. Only rqlite waits for it to expire.
    """

    def __init__(self, database: str, url: str, cleanup: contextlib.ExitStack) -> None:
        self.url = url
        self.kill_lease_s = SHORT_LEASE_S if database == "rqlite" else STEADY_LEASE_S
        self._cleanup = cleanup

    def destination(self, *, hangs: bool = False) -> Destination:
        """Return a new destination, which is closed when the test ends."""
        destination = Destination(hangs=hangs)
        self._cleanup.callback(destination.close)
        return destination

    def config(self, port: int, rate: float, lease_s: float, roles: tuple[str, ...]) -> str:
        """Return the settings of a node."""
        config = CONFIG.format(
            port=port,
            lease_s=lease_s,
            roles=json.dumps(roles),
            max_crashes=MAX_CRASHES,
            rate=rate,
            connections=MAX_CONNECTIONS,
            batch_max=BATCH_MAX,
        )
        return config + self.database_config()

    def database_config(self) -> str:
        """Return the settings that name the database."""
        return f'[database]\nurl = "{self.url}"\n' if self.url else ""

    def start(
        self,
        node: NodeProcess,
        *,
        rate: float = 0.0,
        lease_s: float = STEADY_LEASE_S,
        roles: tuple[str, ...] = ("scheduler", "worker", "api"),
    ) -> None:
        """Start a node with these settings. It is killed when the test ends."""
        config = self.config(node.port, rate, lease_s, roles)
        (node.directory / "everbell.toml").write_text(config)
        self._cleanup.callback(node.close)
        node.start()


@pytest.fixture
def is_migrated() -> bool:
    """Whether PostgreSQL already has the current tables, which saves time."""
    return True


@pytest.fixture
def cluster(request: pytest.FixtureRequest, database: str, is_migrated: bool) -> Iterator[Cluster]:
    with contextlib.ExitStack() as cleanup:
        url = ""
        if database == "postgres":
            server = request.getfixturevalue("postgres_server")
            name = server.migrated_database() if is_migrated else server.new_database()
            url = server.url(name)
        elif database == "rqlite":
            rqlite = RqliteCluster()
            cleanup.callback(rqlite.close)
            url = rqlite.url
        yield Cluster(database, url, cleanup)


def get(node: NodeProcess, path: str) -> Any:
    status, answer = node.call("GET", path)
    assert status == 200, answer
    return answer["data"]


def create_job(node: NodeProcess, name: str, destination: Destination, **fields: Any) -> None:
    """Create a job that calls a destination, and whose calls don't time out during a test."""
    job = {"name": name, "action": destination.action, "overlap": "allow", "timeout": 600}
    node.make("/jobs", job | fields)


def request_runs(node: NodeProcess, job: str, count: int = 1) -> list[str]:
    """Request runs of a job, and return their ids."""
    return [node.make(f"/jobs/{job}/runs", {})["id"] for _ in range(count)]


def values_of(field: str, runs: list[dict[str, Any]]) -> set[Any]:
    return {run[field] for run in runs}


def wait_until_all_runs_end(node: NodeProcess) -> None:
    until(lambda: not node.runs(UNFINISHED), 20, "every run has ended")


# One node is killed and paused ---------------------------------------------------------------


class Backlog:
    """Runs of four kinds, each kind with its own destination.

    Only ``worker`` executes runs, and only it is killed. ``observer`` serves the API meanwhile.
    """

    def __init__(self, cluster: Cluster, observer: NodeProcess) -> None:
        self._cluster = cluster
        self.observer = observer
        self.worker = observer.sibling()
        kinds = ("ordinary", "once", "batched", "checked")
        self.destinations = {kind: cluster.destination() for kind in kinds}
        self.checks = cluster.destination()

    def fill(self) -> None:
        """Create 60 runs: 12 with a check, 12 ordinary, 12 at-most-once, and 12 batches of two."""
        node = self.observer
        for number in range(BACKLOG):
            create_job(
                node,
                f"checked-{number}",
                self.destinations["checked"],
                check=self.checks.action,
                schedule="@every 1s",
                repeat=False,
                misfire={"policy": "all", "window": 600},
            )
        create_job(node, "ordinary", self.destinations["ordinary"])
        create_job(node, "once", self.destinations["once"], delivery="at_most_once")
        batched = self.destinations["batched"]
        create_job(node, "batched", batched, action=batched.action | {"batch": True})
        request_runs(node, "ordinary", BACKLOG)
        request_runs(node, "once", BACKLOG)
        request_runs(node, "batched", BACKLOG * BATCH_MAX)

    def arrivals(self) -> Counter[str]:
        """Return how often the action of each run has arrived."""
        return arrivals(*self.destinations.values())

    def start_worker_until_runs_only_wait(self, lease_s: float) -> list[dict[str, Any]]:
        """Start the worker, and let it use up its rate limits. Return the runs that it holds.

        From then on, the worker has no request in flight and can't send another one.
        """
        destinations = self.destinations.values()
        one_more_each = [len(destination.requests) + 1 for destination in destinations]
        self._cluster.start(self.worker, rate=ONE_REQUEST, lease_s=lease_s)

        def request_counts() -> list[int]:
            return [len(destination.requests) for destination in destinations]

        unfinished: list[dict[str, Any]] = []

        def has_stored_results() -> bool:
            unfinished[:] = self.observer.runs(UNFINISHED)
            return values_of("id", unfinished).isdisjoint(self.arrivals())

        until(lambda: request_counts() == one_more_each, 10, "each destination got one request")
        until(has_stored_results, 10, "the results of these requests are stored")
        # No further query: the worker keeps these runs for only a second, and must die by then.
        return [run for run in unfinished if run["state"] == "claimed"]

    def wait_for_takeover(self) -> None:
        """Wait until the worker's runs are back in the queue."""
        until(lambda: not self.observer.runs("&state=claimed,running"), 10, "the takeover")


def check_kills_lose_no_waiting_run(backlog: Backlog, lease_s: float) -> None:
    """Kill the worker until a waiting run of each kind has met more kills than ``MAX_CRASHES``.

    If these kills counted as crashes of the run, it would be lost. A worker returns waiting runs to
    the queue after a second, so a late kill can miss them, and the number of rounds varies.
    """
    kills_by_run: Counter[str] = Counter()
    remaining_kinds = set(backlog.destinations)
    for _ in range(BACKLOG - 2):  # each round uses up one request of each kind; two must remain
        waiting = backlog.start_worker_until_runs_only_wait(lease_s)
        backlog.worker.kill()
        backlog.wait_for_takeover()

        assert backlog.observer.runs("&state=lost") == []

        for run in waiting:
            kills_by_run[run["id"]] += 1
            if kills_by_run[run["id"]] > MAX_CRASHES:
                kind = run["job"].partition("-")[0]  # `checked-3` is of the kind `checked`
                remaining_kinds.discard(kind)
        if not remaining_kinds:
            return
    pytest.fail(f"too few kills have met the waiting runs of {remaining_kinds}")


def pause_while_runs_wait(backlog: Backlog) -> None:
    """Pause the worker for longer than its lease, let it continue, and shut it down."""
    backlog.start_worker_until_runs_only_wait(SHORT_LEASE_S)
    worker = backlog.worker
    os.kill(worker.process.pid, signal.SIGSTOP)
    # The takeover can't end the pause: a paused node may hold the write lock of SQLite.
    time.sleep(SHORT_LEASE_S + 0.3)
    os.kill(worker.process.pid, signal.SIGCONT)
    until(worker.ready, 10, "the worker is ready again")
    assert worker.stop() == 0


def fill_connections(cluster: Cluster, node: NodeProcess, stuck: Destination) -> list[Destination]:
    """Request more calls that hang than the worker has connections. Return their destinations.

    ``stuck`` already has a call. Afterwards, none of these destinations can get another one.
    """
    hanging = [cluster.destination(hangs=True) for _ in range(3)]
    for number, destination in enumerate(hanging):
        create_job(node, f"hangs-{number}", destination)
        request_runs(node, f"hangs-{number}", MAX_CONNECTIONS // 2)
    until(lambda: all(it.requests for it in hanging), 10, "each destination has a call")
    unreserved = MAX_CONNECTIONS // 2
    until(lambda: len(arrivals(stuck, *hanging)) >= unreserved, 10, "only the reserve is free")
    return hanging


def check_the_backlog_succeeded_and_arrived_once(backlog: Backlog) -> None:
    runs = backlog.observer.runs()
    at_most_once_runs = [run for run in runs if run["job"] == "once"]

    assert len(runs) == 60
    assert backlog.arrivals() == once_each(values_of("id", runs))
    assert values_of("state", runs) == {"succeeded"}
    # The API doesn't show crashes, but each one begins a new attempt, and no call has failed.
    # With a check, a second crash counts too.
    assert all(run["attempt"] <= (3 if run["job"].startswith("checked") else 2) for run in runs)
    assert values_of("attempt", at_most_once_runs) == {1}
    assert backlog.checks.requests, "the checks of the checked jobs were called"


def check_a_kill_only_affects_requests_in_flight(cluster: Cluster, backlog: Backlog) -> None:
    observer, worker = backlog.observer, backlog.worker

    # An at-most-once request hangs. Ordinary requests that hang take the other connections, so
    # three more at-most-once runs have to wait.
    stuck = cluster.destination(hangs=True)
    create_job(observer, "stuck", stuck, delivery="at_most_once")
    [once_in_flight] = request_runs(observer, "stuck")
    until(lambda: stuck.requests, 10, "the request is in flight")
    hanging = fill_connections(cluster, observer, stuck)
    once_waiting = request_runs(observer, "stuck", 3)

    # A healthy destination is still served, through the reserved connections.
    healthy = cluster.destination()
    create_job(observer, "healthy", healthy)
    served = request_runs(observer, "healthy", 5)
    until(lambda: len(healthy.requests) == 5, 10, "the healthy destination is served")
    until(lambda: not observer.runs(f"{UNFINISHED}&job=healthy"), 10, "its results are stored")

    # Kill the worker. The requests that hang had never taken all of its connections.
    worker.kill()
    backlog.wait_for_takeover()
    interrupted = set(arrivals(*hanging))
    assert len(interrupted) + len(stuck.requests) < MAX_CONNECTIONS

    # All destinations respond again, and the restarted worker finishes the runs.
    for destination in (stuck, *hanging):
        destination.may_answer.set()
    cluster.start(worker, rate=50)
    wait_until_all_runs_end(observer)
    runs = observer.runs()

    # Only the ordinary requests that were in flight have arrived twice.
    hanging_ids = {run["id"] for run in runs if run["job"].startswith("hangs")}
    only_waited = hanging_ids - interrupted
    assert arrivals(*hanging) == twice_each(interrupted) | once_each(only_waited)
    assert arrivals(stuck) == once_each([once_in_flight, *once_waiting])
    assert arrivals(healthy) == once_each(served)
    unchecked = [run for run in runs if not run["job"].startswith("checked")]
    assert max(values_of("attempt", unchecked)) == 2

    # Only the at-most-once run that was in flight is lost.
    unsuccessful = {run["id"]: run["state"] for run in runs if run["state"] != "succeeded"}
    assert unsuccessful == {once_in_flight: "lost"}


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("database", DATABASES)
def test_kills_and_a_pause_only_affect_runs_whose_request_is_in_flight(cluster, database, tmp_path):
    observer = NodeProcess(tmp_path / "cluster", cluster.database_config())
    # A new node declares no other node dead until its own lease has passed once.
    cluster.start(observer, lease_s=cluster.kill_lease_s, roles=("scheduler", "api"))
    backlog = Backlog(cluster, observer)
    backlog.fill()

    # Kill and pause the worker while runs wait for the rate limit, and no request is in flight.
    check_kills_lose_no_waiting_run(backlog, cluster.kill_lease_s)
    if database == "sqlite" or IS_DEEP:  # the pause takes seconds
        pause_while_runs_wait(backlog)

    # With a higher rate limit, the worker finishes the backlog as if nothing had happened.
    cluster.start(backlog.worker, rate=50, lease_s=cluster.kill_lease_s)
    wait_until_all_runs_end(observer)
    check_the_backlog_succeeded_and_arrived_once(backlog)
    backlog_ids = values_of("id", observer.runs())

    # Kill the worker while some requests hang, and other runs wait for a connection.
    check_a_kill_only_affects_requests_in_flight(cluster, backlog)
    assert backlog.arrivals() == once_each(backlog_ids), "that kill repeated a finished run"


# A node of the previous release runs beside a new one ----------------------------------------


def is_drained(node: NodeProcess) -> bool:
    """Return whether the node itself knows that it must take no runs."""
    return any(note.startswith("drained:") for note in get(node, "/readyz").get("notes", ()))


class MixedCluster:
    """A node of the previous release, and a new node that has migrated the tables beside it."""

    RATE = 10
    """How many requests per second a node may send to each destination."""

    def __init__(self, cluster: Cluster, old: ReleasedNode) -> None:
        self.cluster = cluster
        self.old = old
        self.new = old.sibling()
        cluster.start(old, rate=self.RATE, lease_s=2 * cluster.kill_lease_s)
        [self.old_id] = (node["id"] for node in get(old, "/nodes"))
        cluster.start(self.new, rate=self.RATE)
        [self.new_id] = {node["id"] for node in get(self.new, "/nodes")} - {self.old_id}

    @contextlib.contextmanager
    def drained(self, node: NodeProcess) -> Iterator[None]:
        """Leave all runs to the other node."""
        node_id = self.old_id if node is self.old else self.new_id
        self.new.make(f"/nodes/{node_id}/drain", {})
        until(lambda: is_drained(node), 10, "the node has noticed that it is drained")
        yield
        self.new.make(f"/nodes/{node_id}/resume", {})
        until(lambda: not is_drained(node), 10, "the node takes runs again")

    def keep_backlog(self, job: str) -> None:
        """Request runs until the job has a second's worth of them."""
        unfinished = self.new.runs(f"{UNFINISHED}&job={job}")
        request_runs(self.new, job, self.RATE - len(unfinished))

    def assert_all_arrive_once(self, destination: Destination, *jobs: str) -> None:
        """Wait for the runs of these jobs, and compare them with what has arrived."""
        wait_until_all_runs_end(self.new)
        runs = [run for run in self.new.runs() if run["job"] in jobs]
        assert arrivals(destination) == once_each(values_of("id", runs))
        assert values_of("state", runs) == {"succeeded"}


def check_both_nodes_share_a_backlog(mixed: MixedCluster) -> None:
    destination = mixed.cluster.destination()
    create_job(mixed.old, "ordinary", destination)
    create_job(mixed.new, "once", destination, delivery="at_most_once")

    def have_both_worked() -> bool:
        mixed.keep_backlog("ordinary")
        mixed.keep_backlog("once")
        workers = values_of("node", mixed.new.runs("&state=succeeded"))
        return workers == {mixed.old_id, mixed.new_id}

    until(have_both_worked, 10, "both nodes have sent callbacks")
    mixed.assert_all_arrive_once(destination, "ordinary", "once")


def check_why_names_the_rate_limit(mixed: MixedCluster, job: str, asked: NodeProcess) -> None:
    """Ask a drained node about runs that wait for the rate limit of the other node."""
    destination = mixed.cluster.destination()
    create_job(asked, job, destination)

    def names_the_setting() -> bool:
        mixed.keep_backlog(job)
        why = get(asked, f"/jobs/{job}/why")
        return "callbacks.rate" in why["verdict"] + why["blocked"]

    until(names_the_setting, 10, f"`why {job}` names callbacks.rate")
    mixed.assert_all_arrive_once(destination, job)


def check_jobs_of_the_old_node_pass_a_blocked_destination(mixed: MixedCluster) -> None:
    """The new node executes all runs, and must notice the destinations that the old node sets."""
    blocked = mixed.cluster.destination(hangs=True)
    healthy = mixed.cluster.destination()

    def is_blocked() -> bool:
        return "callbacks.max_connections" in get(mixed.new, "/jobs/moved/why")["verdict"]

    # A run of the job `moved` waits behind requests that hang.
    create_job(mixed.new, "blocked", blocked)
    create_job(mixed.new, "moved", blocked)
    request_runs(mixed.new, "blocked", MAX_CONNECTIONS)
    expected = request_runs(mixed.new, "moved")
    until(is_blocked, 10, "the run waits for a connection to its first destination")

    # The old node points that job, and a new one, at the healthy destination. Both nodes add runs.
    status, _ = mixed.old.call("PATCH", "/jobs/moved", {"action": healthy.action})
    assert status == 200
    expected += request_runs(mixed.old, "moved")
    expected += request_runs(mixed.new, "moved")
    create_job(mixed.old, "created", healthy)
    expected += request_runs(mixed.old, "created")
    expected += request_runs(mixed.new, "created")

    # These five runs arrive while the first destination still hangs.
    until(lambda: arrivals(healthy) == once_each(expected), 10, "the runs pass the blocked ones")

    blocked.may_answer.set()
    mixed.assert_all_arrive_once(blocked, "blocked")
    mixed.assert_all_arrive_once(healthy, "moved", "created")


def check_a_kill_of_the_old_node_repeats_no_at_most_once_run(mixed: MixedCluster) -> None:
    destination = mixed.cluster.destination(hangs=True)
    create_job(mixed.new, "killed", destination, delivery="at_most_once")

    # Kill the old node while requests hang. There are more runs than it has connections.
    with mixed.drained(mixed.new):
        requested = request_runs(mixed.new, "killed", MAX_CONNECTIONS + 4)
        until(lambda: destination.requests, 10, "a request is in flight")
        mixed.old.kill()
        in_flight = set(arrivals(destination))
        destination.may_answer.set()

    # The new node finishes the remaining runs.
    wait_until_all_runs_end(mixed.new)
    states = {run["id"]: run["state"] for run in mixed.new.runs()}
    lost = {run_id for run_id in requested if states[run_id] == "lost"}
    succeeded = {run_id for run_id in requested if states[run_id] == "succeeded"}
    arrived = arrivals(destination)

    assert set(arrived.values()) == {1}, "no run arrives twice"
    assert lost | succeeded == set(requested), "each run is either lost or a success"
    assert in_flight <= lost, "each run that was in flight is lost"
    assert succeeded, "the new node has executed some runs"
    assert succeeded <= set(arrived), "each success has really arrived"


@pytest.mark.parametrize("is_migrated", [False], ids=["empty"])
@pytest.mark.parametrize("database", deep_except(["sqlite"], among=DATABASES))
def test_a_node_of_the_previous_release_shares_waiting_runs_with_a_new_one(cluster, tmp_path):
    mixed = MixedCluster(cluster, ReleasedNode(PREVIOUS, tmp_path / "cluster", cluster.url))

    # Both nodes execute runs.
    check_both_nodes_share_a_backlog(mixed)

    # Only the old node executes runs, and the new node can explain why they wait.
    with mixed.drained(mixed.new):
        check_why_names_the_rate_limit(mixed, "waits-on-old", asked=mixed.new)

    # Only the new node executes runs, and the old node can explain and redirect them.
    with mixed.drained(mixed.old):
        check_why_names_the_rate_limit(mixed, "waits-on-new", asked=mixed.old)
        check_jobs_of_the_old_node_pass_a_blocked_destination(mixed)

    # The old node dies, and the new node takes over.
    check_a_kill_of_the_old_node_repeats_no_at_most_once_run(mixed)
