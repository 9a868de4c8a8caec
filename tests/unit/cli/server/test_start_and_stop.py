"""What `init`, `start` and `stop` do with their files and processes.

The tests of `stop` use a fake process, and only add up the time that the command would sleep.
"""

import os
import sys
from pathlib import Path
from unittest.mock import Mock

import psutil
import pytest

from everbell.cli.messages import EXIT_NOT_FOUND, EXIT_USAGE
from everbell.cli.rights.sign_in import browser_address
from everbell.cli.server import local_nodes, stop
from everbell.compat import djinn, scheduler0
from everbell.config.schema import Server
from everbell.domain.machines.machines import directory_label

NODE_EXITS_AFTER_S = 90


@pytest.mark.parametrize("name", ["shop.toml", "shop.yml"])
def test_init_writes_the_file_that_config_names(bare_cli, name):
    assert bare_cli("init", "--config", f"my node/{name}") == 0, bare_cli.err

    assert f"next: cd 'my node' && everbell start --config {name}" in bare_cli.err
    assert bare_cli("job", "list", "--config", f"my node/{name}") == 0, bare_cli.err


@pytest.mark.parametrize("name", ["shop.toml", "shop.yml"])
def test_init_takes_a_new_file_name_beside_an_existing_node_for_a_typo(bare_cli, name):
    assert bare_cli("init", "--config", f"my node/{name}") == 0, bare_cli.err

    bare_cli("init", "--config", "my node/mistyped.toml")

    assert not Path("my node/mistyped.toml").exists()


@pytest.mark.parametrize("command", ["init", "config init"])
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("everbell.conf", "server { port 9377 }"),
        (djinn.CONFIG_FILE, "server { port 9377 }"),
        (scheduler0.CONFIG_FILE, "Port: 9377"),
    ],
)
def test_init_keeps_the_settings_that_exist(bare_cli, command, name, text):
    Path(name).write_text(text)

    assert bare_cli(*command.split()) == 0, bare_cli.err

    assert bare_cli("config", "show") == 0
    assert "server.port = 9377" in bare_cli.out


def test_start_names_a_missing_module_of_a_package(bare_cli, monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))  # `--app` may extend it

    assert bare_cli("start", "--app", "json.missing:app") == EXIT_USAGE
    assert "no module 'json.missing'" in bare_cli.err


@pytest.mark.parametrize("host", ["::1", "[::1]", "::", "[::]"])
def test_a_browser_gets_an_ipv6_address_in_brackets(host):
    assert browser_address(Server(), f"http://{host}:80") == "http://[::1]:80"


@pytest.fixture
def process(bare_cli, monkeypatch):
    """The process of a node that `everbell start` has started in the working directory."""
    process = Mock(pid=7)
    process.environ.return_value = {}
    process.cmdline.return_value = ["everbell", "start"]
    monkeypatch.setattr(psutil, "Process", lambda _: process)

    # The database lists it on this host, with the label of this directory.
    labels = [directory_label(os.path.realpath(Path.cwd()))]
    node = {"name": "n", "state": "up", "host": "here", "pid": 7, "roles": (), "labels": labels}
    process.listed = node
    api = Mock(call=lambda _: {"data": [node]})
    monkeypatch.setenv("EVERBELL_NODE_HOST", "here")
    monkeypatch.setattr(local_nodes, "connect", lambda *_, **__: api)

    # It exits once `stop` has waited long enough.
    waits_s = []
    monkeypatch.setattr(stop, "time", Mock(sleep=waits_s.append))
    process.is_running = lambda: sum(waits_s) < NODE_EXITS_AFTER_S
    return process


def test_stop_waits_for_the_kill_grace_after_the_shutdown_grace(bare_cli, process, monkeypatch):
    # The node needs all of both: the default shutdown grace of 30 s, and these 60 s.
    monkeypatch.setenv("EVERBELL_EXECUTION_KILL_GRACE", "60")

    assert bare_cli("stop") == 0, bare_cli.err
    assert not process.is_running()


def test_stop_leaves_a_program_with_an_embedded_node(bare_cli, process):
    process.listed |= {"labels": [], "address": ""}  # such a node reports no directory

    assert bare_cli("stop") == EXIT_NOT_FOUND, bare_cli.err
    process.terminate.assert_not_called()


def test_stop_advises_sudo_if_it_may_not_inspect_the_process(bare_cli, process, monkeypatch):
    process.environ.side_effect = psutil.AccessDenied

    assert bare_cli("stop") == EXIT_USAGE, bare_cli.err
    assert "sudo" in bare_cli.err


def test_stop_with_a_mistyped_config_leaves_a_finishing_node(bare_cli, process, monkeypatch):
    # After a restart, the old node is "finishing": it lives on until its runs have ended.
    monkeypatch.setattr(local_nodes, "finishing_pids", lambda _: [process.pid])

    code = bare_cli("stop", "-c", "mistyped.toml")

    process.terminate.assert_not_called()
    assert code == EXIT_USAGE, bare_cli.err
    assert "mistyped.toml" in bare_cli.err
