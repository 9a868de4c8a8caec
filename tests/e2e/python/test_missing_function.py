"""A run says that no node has its function, and the advised start leads to a node that has it."""

import os
import re

import pytest

from support.processes import program
from support.processes.nodes import until

SHOP = """
from pathlib import Path
from everbell import Everbell

app = Everbell("shop", retire=False)

@app.job
def send_orders():
    Path("sent").touch()
"""
CAUSE = "waiting for a node that has its function"
ADVICE = "start --app MODULE:NAME"


def start(node, advice):
    words = advice.replace("MODULE:NAME", "shop:app").split()
    with (node.directory / "node.log").open("ab") as log:
        node.process = program.start(words, node.directory, os.environ, log)
    until(node.ready, 30, "the node is ready")


def output_of(node, command):
    done = program.run(command.split(), node.directory)
    return done.stdout + done.stderr


def advised_starts(text):
    return re.findall(r"everbell (start(?: --app [A-Z:]+)?)", text)


@pytest.fixture
def node(new_node):
    """A stopped node that has stored the program's job."""
    node = new_node()
    (node.directory / "shop.py").write_text(SHOP)
    start(node, ADVICE)
    node.stop()
    return node


def test_without_a_node_each_hint_names_the_program(node):
    node.cli("job", "run", "send_orders")

    for command in ("status", "why send_orders", "doctor", "open", "job create other -- true"):
        assert advised_starts(output_of(node, command)) == [ADVICE], command


def test_beside_a_plain_node_the_advised_start_does_the_work(node):
    node.start()

    for command in ("job run send_orders --wait --timeout 2s", "why send_orders", "status"):
        text = output_of(node, command)
        assert CAUSE in text, command
        assert set(advised_starts(text)) == {ADVICE}, command

    node.stop()
    start(node, advised_starts(text)[0])
    until((node.directory / "sent").exists, 30, "the function runs")


def test_a_version_of_the_program_without_the_function_is_noticed(node, tmp_path):
    (node.directory / "shop.py").write_text(SHOP.replace("send_orders", "other"))
    start(node, ADVICE)
    output = tmp_path / "wait.log"

    with output.open("wb") as log:
        words = ["job", "run", "send_orders", "--wait"]
        waiting = program.start(words, node.directory, os.environ, log)
    try:
        until(lambda: CAUSE in output.read_text(), 30, "--wait names the cause")
    finally:
        waiting.kill()
        waiting.wait()

    assert CAUSE in node.cli("status")
    assert CAUSE in node.cli("why", "send_orders")
