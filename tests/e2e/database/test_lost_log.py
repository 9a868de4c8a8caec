"""A node whose write-ahead log is removed or replaced saves its content, and stops."""

import shutil
import signal
import sys
import time

import pytest

from everbell.engine.cluster.heartbeat import REST_S
from support.processes import program
from support.processes.nodes import until
from support.processes.web_servers import rows

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has OFD locks")


def remove(log):
    log.unlink()


def remove_with_index(log):
    log.unlink()
    log.with_suffix(".db-shm").unlink()


def replace_as_rsync(log):
    log.with_name("earlier-log").replace(log)


@pytest.fixture
def node(new_node):
    """A node with a job that is in its log, but not in an earlier copy of the log."""
    node = new_node()
    # Only with the default times does a rest pause all polls, and show in the lease.
    (node.directory / "everbell.toml").write_text('[server]\nhost = "127.0.0.1"\n')
    node.start()
    shutil.copy(node.directory / "everbell.db-wal", node.directory / "earlier-log")
    node.make("/api/v1/jobs", {"name": "accepted", "action": {"kind": "command", "argv": ["true"]}})
    return node


def check_saved_and_stopped(node):
    assert node.process.wait(60) == 1
    assert "everbell.db-wal was moved, removed or replaced while it was in use" in node.log()
    node.start()  # as the message advises
    assert "accepted" in node.cli("job", "list")
    assert rows(f"sqlite:///{node.directory}/everbell.db", "PRAGMA integrity_check") == [("ok",)]


@pytest.mark.parametrize("lose", [remove, remove_with_index, replace_as_rsync])
def test_no_second_log_starts_before_the_node_has_saved_its_own(node, lose):
    log = node.directory / "everbell.db-wal"
    node.process.send_signal(signal.SIGSTOP)  # so that the command comes first

    lose(log)
    command = program.run(["job", "run", "accepted"], node.directory)

    assert command.returncode != 0
    assert "was removed or replaced while a process uses it" in command.stderr
    assert log.exists() == (lose is replace_as_rsync)
    node.process.send_signal(signal.SIGCONT)
    check_saved_and_stopped(node)


@pytest.mark.parametrize("lose", [remove, replace_as_rsync])
def test_a_resting_node_notices_it_too(node, lose):
    def has_lease_of_rest():
        url = f"sqlite:///{node.directory}/everbell.db"
        [[until_us]] = rows(url, "SELECT lease_until_us FROM nodes")
        return until_us / 1e6 - time.time() > REST_S

    until(has_lease_of_rest, 5, "the node rests")

    lose(node.directory / "everbell.db-wal")

    check_saved_and_stopped(node)
