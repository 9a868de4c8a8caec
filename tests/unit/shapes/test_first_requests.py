"""Threads may read their first jobs at the same time."""

import subprocess
import sys

# A new process, because msgspec examines each type only once.
PROGRAM = """
import sys, threading
from everbell.shapes.job import to_draft

def read():
    together.wait()
    to_draft({"name": "a", "action": {"kind": "external"}, "then": [{"job": "b"}]})

sys.setswitchinterval(1e-6)
together = threading.Barrier(8)
for _ in range(together.parties):
    threading.Thread(target=read).start()
"""


def test_the_first_jobs_of_several_threads_do_not_crash_the_process():
    command = [sys.executable, "-c", PROGRAM]

    process = subprocess.run(command, capture_output=True, text=True, check=False)

    assert process.returncode == 0
    assert process.stderr == ""
