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


WITH_A_REFUSED_JOB = """
from everbell.core.attempts import functions
functions.is_child_of_run = lambda: True
from everbell import Everbell

app = Everbell("shop")

def sync(): ...

for name, schedule in [("a", "61 * * * *"), ("b", "61 * * * *"), ("b", "0 2 * * *")]:
    try:
        app.add(sync, schedule, name=name)
    except Exception:
        pass

print({name: draft.definition.schedule for name, draft in app.drafts.items()})
"""


def test_a_child_has_none_of_the_jobs_that_its_program_was_refused():
    done = subprocess.run(
        [sys.executable, "-c", WITH_A_REFUSED_JOB], capture_output=True, text=True, check=True
    )

    assert done.stdout == "{'b': '0 2 * * *'}\n"
