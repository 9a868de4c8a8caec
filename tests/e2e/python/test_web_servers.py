"""Applications under each common web server: those of the tutorial, and one that is stopped.

The tutorial's `shop.py` has a job `restock`, which prints "ordering" and returns "COUNT x ITEM".
In `web.py` (ASGI) and `flask_web.py` (WSGI), `POST /restock/bell` runs that job and responds with
its result, "1 x bell". Each worker of a server should be a node, and the master should not.
"""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import requests

from support.processes import program
from support.processes.nodes import until
from support.processes.web_servers import SECRET_KEY, WebServer, rows

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

TUTORIAL = Path(__file__).parents[3] / "docs/tutorial/python.md"
GUNICORN = "gunicorn --workers {workers} --bind 127.0.0.1:{port} flask_web:web"
GRANIAN = "granian --workers {workers} --host 127.0.0.1 --port {port} --interface"
HYPERCORN = "hypercorn --workers {workers} --bind 127.0.0.1:{port}"
UWSGI = (
    f"{sys.prefix}/bin/pyuwsgi --virtualenv {sys.prefix} --master --die-on-term"
    f" --binary-path {sys.executable}"  # for a reload; by default, it leaves the environment
    " --processes {workers} --http-socket 127.0.0.1:{port} --module flask_web:web"
)
PRELOADING_SERVERS = {
    "gunicorn-gevent-preload": f"{GUNICORN} --worker-class gevent --preload",
    "gunicorn-preload": f"{GUNICORN} --preload",
}
RELOADING_SERVERS = {
    "granian-wsgi": f"{GRANIAN} wsgi flask_web:web",
    "gunicorn": GUNICORN,
    "gunicorn-gevent": f"{GUNICORN} --worker-class gevent",
    "uwsgi": f"{UWSGI} --enable-threads",
    "uwsgi-lazy": f"{UWSGI} --threads 2 --lazy-apps",
    "uvicorn": "uvicorn --workers {workers} --port {port} web:web",
    "granian-asgi": f"{GRANIAN} asgi web:web",
    "hypercorn-wsgi": f"{HYPERCORN} flask_web:web",
    "hypercorn-asgi": f"{HYPERCORN} web:web",
}
SERVERS = PRELOADING_SERVERS | RELOADING_SERVERS
FLASK_RELOADER = "flask --app flask_web:web run --debug --port {port}"
NEW_JOBS = """

@app.job("@every 1s", overlap="allow", misfire="all")
async def tick(context):
    with open("ticks", "a") as file:
        print(context.run_id, file=file)


@app.job("@every 2s", mode="subprocess")
def child():
    import flask_web, os
    if os.path.exists("child"):
        return  # during the shutdown, it would wait for a run that no node takes
    answer = restock.run_now_sync(item="child").result_sync(60)
    with open("child", "a") as file:
        print(answer, file=file)
"""

on_each_database = pytest.mark.parametrize("database", ["sqlite", "postgres"])


@pytest.fixture
def home(tmp_path):
    """A directory with the files of the tutorial."""
    for name, code in re.findall(r"```python (\S+)\n(.*?)```", TUTORIAL.read_text(), re.DOTALL):
        (tmp_path / name).write_text(code)
    return tmp_path


@pytest.fixture
def url(database, home, request):
    if database == "postgres":
        postgres = request.getfixturevalue("postgres_server")
        return postgres.url(postgres.migrated_database())
    return f"sqlite:///{home}/shop.db"


def serve(command, home, url, *, workers):
    return WebServer(command.replace("{workers}", str(workers)), home, url)


def node_pids(url):
    """Return the process ids of the nodes that haven't shut down cleanly."""
    return {pid for (pid,) in rows(url, "SELECT pid FROM nodes WHERE state <> 'left'")}


def wait_for_worker_nodes(server, *, count, replacing=()):
    """Return the pids once there are so many nodes, and none is the master or a replaced one."""

    def pids_of_workers():
        pids = node_pids(server.url)
        is_complete = len(pids) == count and pids.isdisjoint({server.process.pid, *replacing})
        return pids if is_complete else None

    return until(pids_of_workers, 30, "each current worker is a node")


def write_next_version(home):
    """Let `restock` return "1 times bell" instead of "1 x bell", and add NEW_JOBS."""
    shop = home / "shop.py"
    shop.write_text(shop.read_text().replace("} x {", "} times {") + NEW_JOBS)


def assert_the_next_version_runs(server, home):
    assert "1 times bell" in server.request("/restock/bell")

    results = {"1 times child\n", "1 x child\n"}  # during the reload, an old worker may answer
    until(lambda: (home / "child").read_text() in results, 30, "a child starts a run")

    until(lambda: (home / "ticks").read_text().count("\n") >= 3, 30, "the new job runs")
    ticks = (home / "ticks").read_text().split()
    assert len(ticks) == len(set(ticks)), "a run was called twice"


def assert_the_nodes_are_workers(server, *, count):
    pids = node_pids(server.url)
    assert len(pids) == count
    assert server.process.pid not in pids


def change_the_code_and_reload(server, home):
    """Once two workers serve the old code, change it, send SIGHUP, and wait for two new nodes."""
    assert "1 x bell" in server.request("/restock/bell")
    old_nodes = wait_for_worker_nodes(server, count=2)
    write_next_version(home)
    server.process.send_signal(signal.SIGHUP)
    wait_for_worker_nodes(server, count=2, replacing=old_nodes)


def stop_and_assert_a_clean_shutdown(server):
    server.stop()

    until(lambda: not node_pids(server.url), 10, "each node has shut down cleanly")
    assert "Traceback" not in server.log()
    failed_or_repeated = "SELECT error FROM ledger WHERE state = 'failed' OR attempt > 1"
    assert rows(server.url, failed_or_repeated) == []


@pytest.mark.parametrize(
    ("name", "database"), [("gunicorn-gevent-preload", "sqlite"), ("granian-wsgi", "postgres")]
)
def test_jobs_run_from_the_first_request_to_a_clean_shutdown(name, home, url):
    with serve(SERVERS[name], home, url, workers=1) as server:
        assert "1 x bell" in server.request("/restock/bell")
        wait_for_worker_nodes(server, count=1)

        stop_and_assert_a_clean_shutdown(server)


@pytest.mark.deep
@on_each_database
@pytest.mark.parametrize("name", RELOADING_SERVERS)
def test_sighup_replaces_the_nodes_by_ones_with_the_new_code(name, home, url):
    with serve(SERVERS[name], home, url, workers=2) as server:
        change_the_code_and_reload(server, home)

        assert_the_next_version_runs(server, home)
        assert_the_nodes_are_workers(server, count=2)
        stop_and_assert_a_clean_shutdown(server)


@pytest.mark.deep
@on_each_database
@pytest.mark.parametrize("name", PRELOADING_SERVERS)
def test_with_preload_sighup_replaces_the_nodes_but_keeps_the_code(name, home, url):
    with serve(SERVERS[name], home, url, workers=2) as server:
        change_the_code_and_reload(server, home)

        assert "1 x bell" in server.request("/restock/bell")
        assert_the_nodes_are_workers(server, count=2)
        stop_and_assert_a_clean_shutdown(server)


@pytest.mark.deep
@on_each_database
def test_the_reloader_of_flask_replaces_the_node_when_the_code_changes(home, url):
    with WebServer(FLASK_RELOADER, home, url) as server:
        assert "1 x bell" in server.request("/restock/bell")
        old_nodes = wait_for_worker_nodes(server, count=1)

        write_next_version(home)
        wait_for_worker_nodes(server, count=1, replacing=old_nodes)

        assert_the_next_version_runs(server, home)
        assert_the_nodes_are_workers(server, count=1)

        # Signal the worker itself, because its parent would kill it.
        [worker_pid] = node_pids(url)
        os.kill(worker_pid, signal.SIGTERM)
        server.process.wait(120)
        stop_and_assert_a_clean_shutdown(server)


@pytest.mark.deep
def test_uwsgi_without_threads_names_the_line_that_fixes_it(home):
    with serve(UWSGI, home, "sqlite:///shop.db", workers=1) as server:
        until(lambda: "spawned uWSGI worker" in server.log(), 30, "the start")
        log = server.log()

    # Since uWSGI 2.0.27, threads are enabled by default, and there must be no advice.
    lacks_threads = "threads support is disabled" in log
    has_advice = "add `enable-threads = true`" in log
    assert has_advice == lacks_threads


@pytest.mark.deep
def test_the_threads_of_a_node_leave_the_reload_signal_to_uwsgi(home):
    # Let `restock` return the signals that its thread blocks.
    shop = home / "shop.py"
    report = "import signal; return str(signal.pthread_sigmask(signal.SIG_BLOCK, []))"
    shop.write_text(shop.read_text().replace('print("ordering")', report))

    with serve(SERVERS["uwsgi-lazy"], home, "sqlite:///shop.db", workers=1) as server:
        blocked_signals = server.request("/restock/bell")

    assert "SIGHUP" in blocked_signals


@pytest.mark.deep
def test_a_master_can_wait_for_a_run_during_its_import(home):
    with (home / "flask_web.py").open("a") as file:
        file.write("print(restock.run_now_sync(count=7).result_sync(60), flush=True)")
    url = f"sqlite:///{home}/shop.db"

    with serve(SERVERS["gunicorn-preload"], home, url, workers=1) as server:
        assert "1 x bell" in server.request("/restock/bell")
        assert "7 x bell" in server.log()
        assert server.process.pid not in node_pids(url)


@pytest.mark.parametrize(("method", "wants_advice"), [("fork", False), ("spawn", True)])
@pytest.mark.deep
def test_a_pool_leaves_the_node_to_its_parent(home, method, wants_advice):
    (home / "pool.py").write_text(f"""
import multiprocessing
from flask_web import restock

def order(item):
    return restock.run_now_sync(item=item).result_sync(60)

if __name__ == "__main__":
    with multiprocessing.get_context("{method}").Pool(1) as pool:
        print(pool.map(order, ["bell"]))
""")

    ended = subprocess.run([sys.executable, "pool.py"], cwd=home, capture_output=True, text=True)

    has_advice = "start_background(force=True)" in ended.stderr
    node_states = rows(f"sqlite:///{home}/everbell.db", "SELECT state FROM nodes")
    assert ended.stdout == "['1 x bell']\n", ended.stderr
    assert has_advice == wants_advice
    assert node_states == [("left",)], "the only node has shut down cleanly"


HOSTED_APP = Path(__file__).parents[2] / "support/applications/hosted_app.py"
"""It disables all loggers. `POST /work` starts a job that writes "started" to the file `work`, and
then "finished", some seconds after the file `stopping` appears."""
HOSTS = {
    "uvicorn": "uvicorn --port {port} --factory hosted_app:asgi",
    "gunicorn": "gunicorn --bind 127.0.0.1:{port} hosted_app:wsgi()",
    "granian": "granian --host 127.0.0.1 --port {port} --interface asgi --factory hosted_app:asgi",
    "waitress": "waitress --listen 127.0.0.1:{port} --call hosted_app:wsgi",
    "aiohttp": "aiohttp.web --hostname 127.0.0.1 --port {port} hosted_app:for_aiohttp",
}
HOSTS_WITH_DASHBOARD = [host for host, command in HOSTS.items() if command.endswith(":asgi")]


@pytest.fixture
def hosted_url(tmp_path):
    """Copy the application to `tmp_path`, and give the URL of its database."""
    shutil.copy(HOSTED_APP, tmp_path)
    return f"sqlite:///{tmp_path}/jobs.db"


def cli(directory, url, *words):
    env = {**os.environ, "EVERBELL_DATABASE_URL": url, "EVERBELL_SECRET_KEY": SECRET_KEY}
    done = program.run(words, directory, env)
    assert done.returncode == 0, done.stderr
    return done.stdout


@contextlib.contextmanager
def dashboard_stream(server, directory):
    """Sign in to the mounted dashboard, and keep its stream open."""
    dashboard = f"http://127.0.0.1:{server.port}/everbell/ui/"
    link = dashboard + cli(directory, server.url, "open").strip().partition("/ui/")[2]
    with requests.Session() as session:
        form = dict(re.findall(r'name="(\w+)" value="([^"]*)"', session.get(link).text))
        session.post(link, form).raise_for_status()
        with session.get(f"{dashboard}events", stream=True) as stream:
            assert stream.headers["content-type"].startswith("text/event-stream")
            yield


def start_the_job(server, directory):
    server.request("/work")
    until((directory / "work").read_text, 30, "the job starts")


def assert_the_job_finished_once_and_the_node_left(server, directory):
    assert (directory / "work").read_text() == "started\nfinished\n"
    assert rows(server.url, "SELECT state, attempt FROM ledger") == [("succeeded", 1)]
    assert node_pids(server.url) == set()
    assert "Traceback" not in server.log()


@pytest.mark.parametrize("host", [host for host in HOSTS if host not in HOSTS_WITH_DASHBOARD])
def test_at_sigterm_a_job_finishes_once_and_the_host_exits(host, tmp_path, hosted_url):
    with WebServer(HOSTS[host], tmp_path, hosted_url) as server:
        start_the_job(server, tmp_path)

        (tmp_path / "stopping").touch()
        server.stop()

    assert_the_job_finished_once_and_the_node_left(server, tmp_path)


@pytest.mark.parametrize("host", HOSTS_WITH_DASHBOARD)
def test_at_sigterm_an_open_dashboard_blocks_neither_job_nor_exit(host, tmp_path, hosted_url):
    with WebServer(HOSTS[host], tmp_path, hosted_url) as server:
        start_the_job(server, tmp_path)

        with dashboard_stream(server, tmp_path):
            (tmp_path / "stopping").touch()
            server.stop()

    assert_the_job_finished_once_and_the_node_left(server, tmp_path)


@pytest.mark.parametrize("host", HOSTS)
def test_a_wrong_key_is_reported_although_the_host_has_disabled_loggers(host, tmp_path, hosted_url):
    cli(tmp_path, hosted_url, "init")
    wrong_key = "cd" * 32

    with WebServer(HOSTS[host], tmp_path, hosted_url, EVERBELL_SECRET_KEY=wrong_key) as server:
        until(lambda: "secret key" in server.log(), 30, "the message")

    assert node_pids(hosted_url) == set()
