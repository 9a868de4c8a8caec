"""Three real processes share computing, large and sleeping jobs evenly."""

import sys
from collections import Counter, defaultdict
from contextlib import ExitStack, closing

import pytest

from support.processes.nodes import NodeProcess, until

pytestmark = [pytest.mark.timeout(600), pytest.mark.deep]  # it takes over two minutes
CODE = {
    "compute": "while time.process_time() < .3: pass",
    # The CPU time for fresh memory varies threefold. Nodes balance by earlier runs, and we judge
    # later ones, so all runs of a job must cost the same.
    "large": "data = b'x' * (50 << 20)\nwhile time.process_time() < .1: pass",
    "sleep": "pass",
}
KINDS = [*CODE] * 9 + ["sleep"] * 3
TWO_SECONDS = "import time; end = time.time() + 2\n{}\ntime.sleep(max(0, end - time.time()))"


def test_after_five_runs_no_process_has_much_more_of_anything_and_jobs_stay(tmp_path):
    with ExitStack() as stack:
        first = stack.enter_context(closing(NodeProcess(tmp_path)))
        for node in (first, *(stack.enter_context(closing(first.sibling())) for _ in range(2))):
            node.start()
        for number, kind in enumerate(KINDS):
            argv = [sys.executable, "-ISc", TWO_SECONDS.format(CODE[kind])]
            action = {"kind": "command", "argv": argv}
            schedule = f"{number % 15}/15 * * * * *"
            first.make(
                "/jobs", {"name": f"{kind}-{number}", "schedule": schedule, "action": action}
            )

        def fewest_runs():
            jobs = first.call("GET", "/report?order=runs")[1]["data"]["jobs"]
            return jobs[-1]["period"]["runs"] if len(jobs) == len(KINDS) else 0

        until(lambda: fewest_runs() >= 9, 400, "each job has run nine times")
        runs_of = defaultdict(list)
        for run in sorted(first.runs("&state=succeeded"), key=lambda run: run["slot"]):
            runs_of[run["job"]].append(run)
    later = [run for runs in runs_of.values() for run in runs[5:9]]
    for figure in ("duration_ms", "cpu_ms", "memory_bytes"):
        loads = Counter()
        for run in later:
            loads[run["node"]] += run[figure]
        assert 3 * max(loads.values()) <= 1.25 * loads.total(), (figure, loads)
    assert len({(run["job"], run["node"]) for run in later}) == len(KINDS)
