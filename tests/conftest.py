"""What all tests share. Kept minimal: fixtures live next to the tests that use them."""

import atexit
import contextlib
import fcntl
import gc
import os
import shutil
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from everbell.compat.crontab import live
from everbell.config import service
from everbell.stores.sqlite.connection import empty_database
from everbell.telemetry.disk import SPARE_NAME, SpareFile
from support import closing_tls
from support.effort import EFFORT
from support.machines.fake_processes import start_process
from support.offline import loopback_only
from support.requirements import PROGRAM_PATH
from support.servers.postgres_server import PostgresServer
from support.servers.redis_server import RedisServer
from support.servers.rqlite_cluster import RqliteCluster

# pytest only shows the values of a failed assertion in files of tests, unless it is told of others.
pytest.register_assert_rewrite("support.contracts")
pytest_plugins = ["support.environments", "support.suites"]

gc.set_threshold(50_000)  # with the default, the collector takes a tenth of the time
closing_tls.install()
loopback_only.install()
os.environ["PYTHONPATH"] = loopback_only.python_path(*filter(None, [os.environ.get("PYTHONPATH")]))

settings.register_profile(
    "own",
    deadline=None,
    derandomize=EFFORT == 1,  # so that the build server always tests the same
    database=None,
    max_examples=50 * EFFORT,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("own")
# After `make test &`, this process and those that it starts would ignore Ctrl-C.
signal.signal(signal.SIGINT, signal.default_int_handler)
# No test calls a public server, and each process would parse the certificates of all authorities.
os.environ["SSL_CERT_FILE"] = os.devnull
os.environ["PATH"] = PROGRAM_PATH
# A new command starts in its user's home, which must not be that of the developer.
os.environ.setdefault("GOCACHE", str(Path.home() / ".cache" / "go-build"))
os.environ["HOME"] = tempfile.mkdtemp(prefix="everbell-test-home-")
atexit.register(shutil.rmtree, os.environ["HOME"], ignore_errors=True)
os.environ.pop("SUDO_USER", None)  # it would appear in the audit log
# Commands in an empty directory must not find the service of the machine that runs the tests.
service.HOME = service.AGENT_HOME = Path("/nonexistent/everbell")
live.ROOT = Path("/nonexistent")  # nor may imports find the lines that its cron runs


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector):
    """Let one worker compile a file of tests, and the others read its bytecode."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open("rb") as file:
        if not any(collector.path.parent.glob(f"__pycache__/{collector.path.stem}.*pytest*.pyc")):
            fcntl.flock(file, fcntl.LOCK_EX)
        return (yield)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Start tests that may take long first, so that none of them is left over at the end."""

    def limit(item: pytest.Item) -> int:
        marker = item.get_closest_marker("timeout")
        return marker.args[0] if marker else 0

    items.sort(key=limit, reverse=True)
    gc.freeze()  # otherwise each full collection visits all tests, and pauses the running one


@pytest.fixture(autouse=True)
def _without_reserves(request: pytest.FixtureRequest) -> Iterator[None]:
    """Delete the reserves of killed nodes: temporary directories stay in memory until the end."""
    home = request.getfixturevalue("tmp_path") if "tmp_path" in request.fixturenames else None
    yield
    for directory, _, names in os.walk(home) if home else ():
        if SPARE_NAME in names:
            SpareFile(Path(directory)).remove()
            for file in Path(directory).glob("*.db*"):
                with contextlib.suppress(OSError):
                    os.truncate(file, file.stat().st_size)  # frees the blocks beyond its end


@pytest.fixture
def sqlite_file(tmp_path: Path) -> Path:
    """An empty database that needs no migrations."""
    path = tmp_path / "everbell.db"
    path.write_bytes(empty_database())
    return path


@pytest.fixture(scope="session")
def postgres_server() -> Iterator[PostgresServer]:
    """A private PostgreSQL."""
    server = PostgresServer()
    yield server
    server.close()


@pytest.fixture(scope="session")
def rqlite_cluster() -> Iterator[RqliteCluster]:
    """A single rqlite node; tests that use it empty it."""
    cluster = RqliteCluster()
    yield cluster
    cluster.close()


@pytest.fixture(scope="module")
def rqlite_three() -> Iterator[RqliteCluster]:
    """Three rqlite nodes that keep their leader on a busy machine."""
    cluster = RqliteCluster(3, steady=True)
    yield cluster
    cluster.close()


@pytest.fixture(scope="session")
def redis_server() -> Iterator[RedisServer]:
    """A private Redis; who uses it empties it."""
    server = RedisServer()
    yield server
    server.close()


@pytest.fixture
def wait_for_results(monkeypatch):
    """Make pages and the API wait for counts and searches, which take longer on a busy machine."""
    monkeypatch.setattr("everbell.usecases.recent.WAIT_S", 60.0)


@pytest.fixture
def cron_root(tmp_path_factory, monkeypatch):
    """The root of a machine without cron, so that imports don't depend on this one's."""
    root = tmp_path_factory.mktemp("machine")
    monkeypatch.setattr("everbell.compat.crontab.environment.ROOT", root)
    monkeypatch.setattr("everbell.importing.record.ROOT", root)
    monkeypatch.setattr(live, "ROOT", root)
    start_process(root, "init", pid=1)
    return root
