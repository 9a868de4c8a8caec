"""Annotations that can't be evaluated don't keep a function from being a job."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

PROGRAM = """
import functools, os
from typing import TYPE_CHECKING
import everbell
from everbell import Context, Everbell

if TYPE_CHECKING:
    from collections.abc import Sequence

app = Everbell("shop", settings={"engine.poll": 0.1})

@app.around
def hook(run: Context) -> Sequence[None]:
    yield

def has_work() -> Sequence[int]:
    return [1]

def report(run: Context, regions: Sequence[str] = ()) -> Sequence[str]:
    return run.job

def dotted(run: everbell.Context, path: os.OnlyInStubs = None, size: int[str] = 0):
    return run.job

@functools.wraps(report)
def wrapper(*args, **kwargs):
    return report(*args, **kwargs)

class Reporter:
    def __call__(self, run: "Context", sizes: Sequence[int] | None = None):
        return run.job

jobs = [
    app.add(report, name="plain", check=has_work),
    app.add(report, name="child", mode="subprocess"),
    app.add(dotted, name="dotted"),
    app.add(wrapper, name="wrapped"),
    app.add(functools.partial(report, regions=["north"]), name="partial"),
    app.add(Reporter(), name="object"),
]

if __name__ == "__main__":
    app.start_background()
    app.wait_background()
    app.call(jobs[0].schedules.set(1, "0 3 * * *", regions=["south"]))
    for job in jobs:
        print(app.call(job.run_now_sync().result(60)))
"""


def test_each_kind_of_function_runs_and_gets_its_context(tmp_path):
    # Annotations are lazy, and reading them evaluates them.
    (tmp_path / "shop.py").write_text(PROGRAM)

    done = subprocess.run(
        [sys.executable, "shop.py"], cwd=tmp_path, capture_output=True, text=True, check=False
    )

    assert done.returncode == 0, done.stderr
    assert done.stdout.split() == ["plain", "child", "dotted", "wrapped", "partial", "object"]
