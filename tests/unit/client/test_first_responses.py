"""Threads may decode their first responses at the same time."""

import subprocess
import sys

# A new process, because msgspec examines each type only once.
PROGRAM = """
import contextlib, sys, threading, msgspec
from everbell.client import records, wire

def decode():
    together.wait()
    with contextlib.suppress(msgspec.ValidationError):  # most fields are missing
        wire._decoder(records.Job).decode(b'{"data": {"id": 1, "retry": {}, "last_run": {}}}')

sys.setswitchinterval(1e-6)
together = threading.Barrier(8)
for _ in range(together.parties):
    threading.Thread(target=decode).start()
"""


def test_the_first_responses_of_several_threads_do_not_crash_the_process():
    command = [sys.executable, "-c", PROGRAM]

    process = subprocess.run(command, capture_output=True, text=True, check=False)

    assert process.returncode == 0
    assert process.stderr == ""
