"""What `init`, `start` and `stop` make of their files and processes."""

import sys
from pathlib import Path
from unittest.mock import Mock

import psutil
import pytest

from everbell.cli.rights.sign_in import browser_address
from everbell.cli.server import local_nodes, stop
from everbell.config.schema import Server


@pytest.mark.parametrize("name", ["shop.toml", "shop.yml"])
def test_init_writes_the_file_that_config_names(bare_cli, name):
    assert bare_cli("init", "--config", f"my node/{name}") == 0, bare_cli.err
    assert f"next: cd 'my node' && everbell start --config {name}" in bare_cli.err
    assert bare_cli("job", "list", "--config", f"my node/{name}") == 0, bare_cli.err
    bare_cli("init", "--config", "my node/mistyped.toml")
    assert not Path("my node/mistyped.toml").exists()


def test_start_names_a_missing_module_of_a_package(bare_cli, monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))
    assert bare_cli("start", "--app", "json.missing:app") == 2
    assert "no module 'json.missing'" in bare_cli.err


@pytest.mark.parametrize("host", ["::1", "[::1]", "::", "[::]"])
def test_a_browser_gets_an_ipv6_address_in_brackets(host):
    assert browser_address(Server(), f"http://{host}:80") == "http://[::1]:80"


@pytest.fixture
def process(monkeypatch):
    """The process of a node of an earlier release in the working directory."""
    process = Mock(pid=7)
    process.environ.return_value = {}
    process.cmdline.return_value = ["everbell", "start"]
    process.cwd = lambda: str(Path.cwd())
    node = {"name": "n", "state": "up", "host": "here", "pid": 7, "roles": (), "labels": ()}
    api = Mock(call=lambda _: {"data": [node]})
    monkeypatch.setenv("EVERBELL_NODE_HOST", "here")
    monkeypatch.setattr(local_nodes, "connect", lambda *_, **__: api)
    monkeypatch.setattr(psutil, "Process", lambda _: process)
    waits_s = []
    monkeypatch.setattr(stop, "time", Mock(sleep=waits_s.append))
    process.is_running = lambda: sum(waits_s) < 90
    return process


def test_stop_waits_for_commands_that_clean_up(bare_cli, process, monkeypatch):
    monkeypatch.setenv("EVERBELL_EXECUTION_KILL_GRACE", "60")
    assert bare_cli("stop") == 0, bare_cli.err
    assert not process.is_running()


@pytest.mark.parametrize("option", ["--config ", "--config=", "-config ", "-config=", "-c ", "-c"])
def test_stop_leaves_a_node_with_the_configuration_of_another_directory(bare_cli, process, option):
    process.cmdline.return_value += f"{option}/other/everbell.toml".split()
    assert bare_cli("stop") == 6, bare_cli.err
    process.terminate.assert_not_called()


def test_stop_explains_missing_rights(bare_cli, process, monkeypatch):
    monkeypatch.setattr(local_nodes, "_whereabouts", lambda *_: "here")
    process.environ.side_effect = psutil.AccessDenied
    assert bare_cli("stop") == 2, bare_cli.err
    assert "sudo" in bare_cli.err


def test_stop_with_a_mistyped_config_leaves_a_finishing_node(bare_cli, process, monkeypatch):
    monkeypatch.setattr(local_nodes, "finishing_pids", lambda _: [process.pid])

    code = bare_cli("stop", "-c", "mistyped.toml")

    process.terminate.assert_not_called()
    assert code == 2, bare_cli.err
    assert "mistyped.toml" in bare_cli.err
