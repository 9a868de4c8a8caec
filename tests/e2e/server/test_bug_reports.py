"""Only a fault of Everbell is reported as a bug."""

import os
import subprocess
import sys

import pytest

from support.callers.cli import everbell
from support.processes.nodes import until

pytestmark = pytest.mark.slow

PROGRAM = """
from everbell import Everbell

app = Everbell("shop")

@app.job("every 1s")
def invoice():
    raise KeyError("no such customer")
"""


def test_a_failed_job_is_no_bug_in_a_node_that_has_set_itself_up(tmp_path):
    (tmp_path / "shop.py").write_text(PROGRAM)
    log, env = tmp_path / "node.log", {**os.environ, "TMPDIR": str(tmp_path)}
    command = [sys.executable, "-m", "everbell", "start", "--init", "--app=shop:app", "--port=0"]
    with (
        log.open("w") as output,
        subprocess.Popen(command, cwd=tmp_path, env=env, stdout=output, stderr=output) as node,
    ):
        try:
            until(lambda: "no such customer" in log.read_text(), 90, "the job fails")
        finally:
            node.terminate()
    assert "this is a bug" not in log.read_text()
    assert not list(tmp_path.glob("everbell-error-*"))


def test_a_bug_in_the_api_of_a_command_leaves_its_trace(tmp_path, monkeypatch):
    async def broken(*_):
        raise KeyError("planted")

    assert everbell(tmp_path, {}, "init").returncode == 0
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setattr("everbell.stores.sqlite.SqliteStore.list_nodes", broken)
    ended = everbell(tmp_path, {}, "node", "list")
    [trace] = tmp_path.glob("everbell-error-*")
    assert f"please report it with {trace}" in ended.stderr
    assert "KeyError: 'planted'" in trace.read_text()
