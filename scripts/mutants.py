"""Measures the tests of the pure rules: mutmut plants small bugs, and each should fail a test.

    python scripts/mutants.py ['*rights*' | '*__mutmut_*[05]']

A pattern selects mutants by name; the second example is a sample of one in five. The rules and
their tests are in ``[tool.mutmut]`` of pyproject.toml. ``mutmut show NAME`` prints a survivor.
"""

import os
import subprocess
import sys
from collections import Counter, defaultdict

MUTMUT = (sys.executable, "-m", "mutmut")
CAUGHT = {"killed", "timeout", "segfault"}


def main(patterns: list[str]) -> None:
    """Run the mutants, and print the survivors and the share that was caught in each module."""
    workers = os.environ.get("WORKERS", "")
    children = ("--max-children", workers) if workers.isdigit() else ()
    subprocess.run((*MUTMUT, "run", *children, *patterns), check=True)
    listed = subprocess.check_output((*MUTMUT, "results", "--all", "true"), text=True)
    modules: defaultdict[str, Counter[bool]] = defaultdict(Counter)
    for name, _, status in (line.strip().partition(": ") for line in listed.splitlines()):
        if status not in {"not checked", "skipped"}:
            modules[name.rpartition(".")[0]][status in CAUGHT] += 1
            if status not in CAUGHT:
                print(f"{status}: {name}")
    for module, counts in (*sorted(modules.items()), ("all", sum(modules.values(), Counter()))):
        print(f"{counts[True]:5} of {counts.total():5} caught  {module}")


if __name__ == "__main__":
    main(sys.argv[1:])
