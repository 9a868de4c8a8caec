"""A program logs to a pipe whose reader may stall."""

import json
import subprocess
import sys

import pytest

SET_UP = """
import logging, os, sys
from everbell.config.schema import Log
from everbell.telemetry import pipe_log
from everbell.telemetry.logs import set_up

pipe_log.BACKLOG_BYTES = 100_000
pipe_log.EXIT_WAIT_S = 60
set_up(Log(format="json"))

def flood():
    for number in range(500):
        logging.warning("%d %s", number, "x" * 1000)
    print("flooded", flush=True)
"""


@pytest.fixture
def start():
    processes = []

    def start(program):
        command = [sys.executable, "-c", SET_UP + program]
        process = subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        )
        processes.append(process)
        return process

    yield start
    for process in processes:
        with process:
            process.kill()


def events_of(process):
    return [json.loads(line)["event"] for line in process.stderr]


def test_a_reader_that_resumes_gets_the_last_lines_and_the_number_of_dropped_ones(start):
    process = start("flood()")
    assert process.stdout.readline() == "flooded\n"

    events = events_of(process)

    numbers = [int(event.split()[0]) for event in events if event.endswith("x")]
    dropped = [int(event.split()[1]) for event in events if event.startswith("dropped")]
    assert numbers == sorted(numbers)
    assert numbers[-1] == 499
    assert dropped
    assert len(numbers) + sum(dropped) == 500


def test_a_reader_that_never_resumes_does_not_prevent_the_exit(start):
    process = start("pipe_log.EXIT_WAIT_S = 0.01; flood()")
    assert process.wait(60) == 0


def test_a_process_that_is_killed_has_written_its_last_line(start):
    process = start("pipe_log.LINE_WAIT_S = 60; logging.error('last'); os.kill(os.getpid(), 9)")
    assert events_of(process) == ["last"]


def test_a_fork_logs_its_own_lines_and_not_the_backlog_of_its_parent(start):
    process = start("""
import warnings
warnings.simplefilter("ignore")
flood()
if os.fork() == 0:
    logging.warning("from the fork")
""")
    assert process.stdout.readline() == "flooded\n"

    events = events_of(process)

    assert "from the fork" in events
    assert len(events) == len(set(events))
