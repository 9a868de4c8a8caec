"""Applications under each common web server: those of the tutorial, and one that is stopped."""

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

from support.effort import IS_DEEP, deep_except
from support.processes import program
from support.processes.nodes import until
from support.processes.web_servers import SECRET_KEY, WebServer, rows

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

TUTORIAL = Path(__file__).parents[3] / "docs/tutorial/python.md"
GUNICORN = "gunicorn --workers {workers} --bind 127.0.0.1:{port} flask_web:web"
GRANIAN = "granian --workers {workers} --host 127.0.0.1 --port {port} --interface"
HYPERCORN = "hypercorn --workers {workers} --bind 127.0.0.1:{port}"
UWSGI = (
    f"/usr/bin/uwsgi_python3 --virtualenv {sys.prefix} --master --die-on-term"
    " --processes {workers} --http-socket 127.0.0.1:{port} --module flask_web:web"
)
SERVERS = {
    "gunicorn-gevent-preload": f"{GUNICORN} --worker-class gevent --preload",
    "granian-wsgi": f"{GRANIAN} wsgi flask_web:web",
    "gunicorn": GUNICORN,
    "gunicorn-gevent": f"{GUNICORN} --worker-class gevent",
    "gunicorn-preload": f"{GUNICORN} --preload",
    "uwsgi": f"{UWSGI} --enable-threads",
    "uwsgi-lazy": f"{UWSGI} --threads 2 --lazy-apps",
    "uvicorn": "uvicorn --workers {workers} --port {port} web:web",
    "granian-asgi": f"{GRANIAN} asgi web:web",
    "hypercorn-wsgi": f"{HYPERCORN} flask_web:web",
    "hypercorn-asgi": f"{HYPERCORN} web:web",
    "flask-reloader": "flask --app flask_web:web run --debug --port {port}",
}
CASES = [(name, database) for name in SERVERS for database in ("sqlite", "postgres")]
HOSTED_APP = Path(__file__).parents[2] / "support/applications/hosted_app.py"
HOSTS = {
    "uvicorn": "uvicorn --port {port} --factory hosted_app:asgi",
    "gunicorn": "gunicorn --bind 127.0.0.1:{port} hosted_app:wsgi()",
    "granian": "granian --host 127.0.0.1 --port {port} --interface asgi --factory hosted_app:asgi",
    "waitress": "waitress --listen 127.0.0.1:{port} --call hosted_app:for_waitress",
    "aiohttp": "aiohttp.web --hostname 127.0.0.1 --port {port} hosted_app:for_aiohttp",
}
NEXT_VERSION = """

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


@pytest.fixture
def home(tmp_path):
    for name, code in re.findall(r"```python (\S+)\n(.*?)```", TUTORIAL.read_text(), re.DOTALL):
        (tmp_path / name).write_text(code)
    return tmp_path


def live(url):
    return {pid for (pid,) in rows(url, "SELECT pid FROM nodes WHERE state <> 'left'")}


@pytest.mark.parametrize(("name", "database"), deep_except([CASES[0], CASES[3]], among=CASES))
def test_jobs_run_from_the_first_request_to_a_clean_shutdown(name, database, home, request):
    url = f"sqlite:///{home}/shop.db"
    if database == "postgres":
        postgres = request.getfixturevalue("postgres_server")
        url = postgres.url(postgres.migrated_database())
    workers = 2 if IS_DEEP and name != "flask-reloader" else 1
    with WebServer(SERVERS[name].replace("{workers}", str(workers)), home, url) as server:
        assert "1 x bell" in server.request("/restock/bell")

        def only_workers():
            pids = live(url)
            return len(pids) == workers and server.process.pid not in pids and pids

        before = until(only_workers, 30, "each worker is a node")
        if IS_DEEP:
            shop = home / "shop.py"
            shop.write_text(shop.read_text().replace("} x {", "} times {") + NEXT_VERSION)
            if name != "flask-reloader":
                server.process.send_signal(signal.SIGHUP)
            until(lambda: before.isdisjoint(only_workers() or before), 30, "the reload")
            _check_next_version(server, home, keeps_code="preload" in name)
            assert only_workers()
        if name == "flask-reloader":  # its parent would kill the child
            os.kill(*live(url), signal.SIGTERM)
            server.process.wait(120)
        server.stop()
        until(lambda: not live(url), 10, "each node has shut down cleanly")
        assert "Traceback" not in server.log()
    assert rows(url, "SELECT error FROM ledger WHERE state = 'failed' OR attempt > 1") == []


def _check_next_version(server, home, *, keeps_code):
    assert ("1 x bell" if keeps_code else "1 times bell") in server.request("/restock/bell")
    if not keeps_code:
        answers = {"1 times child\n", "1 x child\n"}  # during the reload, an old worker may answer
        until(lambda: (home / "child").read_text() in answers, 30, "a child starts a run")
        until(lambda: (home / "ticks").read_text().count("\n") >= 3, 30, "the new job runs")
        ticks = (home / "ticks").read_text().split()
        assert len(ticks) == len(set(ticks))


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


@pytest.mark.parametrize("host", HOSTS)
def test_at_sigterm_a_job_finishes_once_and_the_host_exits(host, tmp_path):
    shutil.copy(HOSTED_APP, tmp_path)
    url = f"sqlite:///{tmp_path}/jobs.db"
    work = tmp_path / "work"
    with WebServer(HOSTS[host], tmp_path, url) as server, contextlib.ExitStack() as held:
        server.request("/work")
        until(work.read_text, 30, "the job starts")
        if HOSTS[host].endswith(":asgi"):
            held.enter_context(dashboard_stream(server, tmp_path))

        (tmp_path / "stopping").touch()
        server.stop()

    assert work.read_text() == "started\nfinished\n"
    assert rows(url, "SELECT state, attempt FROM ledger") == [("succeeded", 1)]
    assert not live(url)
    assert "Traceback" not in server.log()


@pytest.mark.parametrize("host", HOSTS)
def test_a_wrong_key_is_reported_although_the_host_has_disabled_loggers(host, tmp_path):
    shutil.copy(HOSTED_APP, tmp_path)
    url = f"sqlite:///{tmp_path}/jobs.db"
    cli(tmp_path, url, "init")

    with WebServer(HOSTS[host], tmp_path, url, EVERBELL_SECRET_KEY="cd" * 32) as server:
        until(lambda: "secret key" in server.log(), 30, "the message")

    assert not live(url)


@pytest.mark.deep
def test_uwsgi_without_threads_names_the_line_that_fixes_it(home):
    with WebServer(UWSGI.replace("{workers}", "1"), home, "sqlite:///shop.db") as server:
        until(lambda: "spawned uWSGI worker" in server.log(), 30, "the start")
        is_disabled = "threads support is disabled" in server.log()  # before uWSGI 2.0.27
        assert ("add `enable-threads = true`" in server.log()) == is_disabled


@pytest.mark.deep
def test_the_threads_of_a_node_leave_the_reload_signal_to_uwsgi(home):
    shop = home / "shop.py"
    report = "import signal; return str(signal.pthread_sigmask(signal.SIG_BLOCK, []))"
    shop.write_text(shop.read_text().replace('print("ordering")', report))
    command = SERVERS["uwsgi-lazy"].replace("{workers}", "1")

    with WebServer(command, home, "sqlite:///shop.db") as server:
        blocked_signals = server.request("/restock/bell")

    assert "SIGHUP" in blocked_signals


@pytest.mark.deep
def test_a_master_can_wait_for_a_run_during_its_import(home):
    with (home / "flask_web.py").open("a") as file:
        file.write("print(restock.run_now_sync(count=7).result_sync(60), flush=True)")
    url = f"sqlite:///{home}/shop.db"
    with WebServer(SERVERS["gunicorn-preload"].replace("{workers}", "1"), home, url) as server:
        assert "1 x bell" in server.request("/restock/bell")
        assert "7 x bell" in server.log()
        assert server.process.pid not in live(url)


@pytest.mark.parametrize("method", ["fork", "spawn"])
@pytest.mark.deep
def test_a_pool_leaves_the_node_to_its_parent(home, method):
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
    assert ended.stdout == "['1 x bell']\n", ended.stderr
    assert ("start_background(force=True)" in ended.stderr) == (method == "spawn")
    assert rows(f"sqlite:///{home}/everbell.db", "SELECT state FROM nodes") == [("left",)]
