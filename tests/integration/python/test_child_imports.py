"""The child of a run declares its program's jobs again, without loading the server."""

import subprocess
import sys

PROGRAM = """
import sys
from everbell.core.attempts import functions
functions.is_child_of_run = lambda: True
from everbell import Everbell

app = Everbell("shop")

@app.job("0 2 * * *")
def report(): ...

print(any(name.startswith(("everbell.usecases", "everbell.config")) for name in sys.modules))
print(report.name, report.schedule)
"""


def test_a_child_loads_no_use_case_but_still_knows_its_jobs():
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True
    )

    assert done.stdout.splitlines() == ["False", "report 0 2 * * *"]
