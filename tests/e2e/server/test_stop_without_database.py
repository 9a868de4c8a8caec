"""`everbell stop` ends its own node, and no other, if the database can't name it."""

import json
import os
import re
import shlex
import socket

import pytest

from everbell.bootstrap.started_nodes import FILES
from support.processes import program
from support.processes.nodes import until


def set_url(node, url):
    with (node.directory / "everbell.toml").open("a") as file:
        file.write(f'[database]\nurl = "{url}"\n')


def test_the_advice_after_an_edit_leads_to_postgres(new_node, postgres_server):
    node = new_node()
    node.start()
    node.cli("job", "add", "moved", "@daily", "--", "true")
    set_url(node, postgres_server.url(postgres_server.new_database()))
    advice = program.run(["job", "list"], node.directory).stderr
    migrate = shlex.split(re.search(r"`everbell (migrate [^`]+)`", advice)[1])
    assert "`everbell stop`" in program.run(migrate, node.directory).stderr

    node.cli("stop")
    assert node.process.wait(60) == 0
    node.cli(*migrate)
    node.start()

    assert "moved" in node.cli("job", "list")


@pytest.mark.parametrize(
    ("url", "processes"),
    [("postgresql://u@127.0.0.1:{port}/hangs", 1), ('invalid"', 2), ("sqlite:///new.db", 1)],
)
def test_stop_works_after_an_edit(new_node, url, processes):
    node = new_node()
    with (node.directory / "node.log").open("wb") as log:
        words = ["start", f"--processes={processes}"]
        node.process = program.start(words, node.directory, os.environ, log)
    until(node.ready, 20, "the node is ready")

    with socket.create_server(("127.0.0.1", 0)) as silent:
        set_url(node, url.format(port=silent.getsockname()[1]))
        done = program.run(["stop"], node.directory, timeout=30)

    assert done.returncode == 0, done.stderr
    assert "running jobs have 3 s" in done.stderr
    node.process.wait(60)
    assert not list(node.directory.glob(FILES))


@pytest.mark.parametrize("difference", ["config", "override", "started", "namespace"])
def test_stop_only_names_another_node(new_node, difference):
    node = new_node()
    node.start()
    set_url(node, "sqlite:///new.db")
    env = dict(os.environ)
    if difference == "config":
        (node.directory / "everbell.toml").rename(node.directory / "other.toml")
        env["EVERBELL_CONFIG"] = "other.toml"
    elif difference == "override":
        env["EVERBELL_DATABASE_URL"] = "sqlite:///other.db"
    else:
        [path] = node.directory.glob(FILES)
        record = json.loads(path.read_text())
        record["process"][difference] = "1"
        path.write_text(json.dumps(record))

    done = program.run(["stop"], node.directory, env)

    assert done.returncode != 0
    assert f"pid {node.process.pid}" in done.stderr
    assert node.ready()


def test_a_start_removes_the_file_of_a_killed_node(new_node):
    node = new_node()
    node.start()
    node.kill()
    [stale] = node.directory.glob(FILES)

    assert "no node is running" in program.run(["stop"], node.directory).stderr
    node.start()

    assert not stale.exists()
