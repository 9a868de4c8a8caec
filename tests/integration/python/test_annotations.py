"""A job's annotations aren't evaluated, except to find the parameter for its Context."""

import subprocess
import sys
from typing import Annotated

import pytest

from everbell import Context
from everbell.core.attempts.functions import describe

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


LAZY_PROGRAM = """
import functools
from everbell import Context, Everbell
lazy import stubs

app = Everbell("shop", settings={"engine.poll": 0.1})

def report(client: stubs.Client = None, run: Context = None, size: int = 0) -> stubs.Report:
    return run.job

@functools.wraps(report)
def wrapper(*args, **kwargs):
    return report(*args, **kwargs)

class Reporter:
    def __call__(self, run: Context, client: stubs.Client = None):
        return run.job

jobs = [
    app.add(report, name="plain"),
    app.add(wrapper, name="wrapped"),
    app.add(functools.partial(wrapper, size=1), name="partial"),
    app.add(Reporter(), name="object"),
    app.add(Reporter().__call__, name="method"),
]
app.start_background()
app.wait_background()
app.call(jobs[0].schedules.set(1, "0 3 * * *", size=2))
for job in jobs:
    print(app.call(job.run_now_sync().result(60)))
"""


@pytest.mark.parametrize("stubs", ["raise ImportError", "print('imported')"])
def test_a_lazy_import_for_annotations_never_runs(tmp_path, stubs):
    (tmp_path / "shop.py").write_text(LAZY_PROGRAM)
    (tmp_path / "stubs.py").write_text(stubs)

    done = subprocess.run(
        [sys.executable, "shop.py"], cwd=tmp_path, capture_output=True, text=True, check=False
    )

    assert done.returncode == 0, done.stderr
    assert done.stdout.split() == ["plain", "wrapped", "partial", "object", "method"]


@pytest.mark.parametrize("first_line", ["", "from __future__ import annotations"])
@pytest.mark.parametrize(
    ("imports", "annotation", "parameter"),
    [
        ("", "Context", "run"),  # as under `if TYPE_CHECKING:`
        ("", "everbell.Context", "run"),
        ("lazy from everbell import Context", "Context", "run"),
        ("from everbell import Context as Run", "Run", "run"),
        ("from everbell import Context as Run", "'Run'", "run"),
        ("import typing; from everbell import Context", "typing.Annotated[Context, 1]", "run"),
        ("import typing, everbell; Run = typing.Annotated[everbell.Context, 1]", "Run", "run"),
        ("from decimal import Context", "Context", ""),
        ("lazy import decimal", "decimal.Context", ""),
        ("", "list[Context]", ""),
        ("", "'any words at all'", ""),
    ],
)
def test_the_parameter_for_the_context(first_line, imports, annotation, parameter):
    module = {}
    source = f"{first_line}\n{imports}\ndef job(run: {annotation} = None): ..."
    exec(source, module)

    assert describe("shop:job", module["job"]).wants_context == parameter


def test_an_annotation_without_a_form_as_text_does_not_hide_the_context():
    limit = 1000

    def job(run: Context, size: Annotated[int, f"at most {limit:,}"] = 0): ...

    assert describe("job", job).wants_context == "run"


def test_a_context_that_is_imported_inside_a_function_is_found():
    from everbell import Context as Run

    def job(run: Run): ...

    assert describe("job", job).wants_context == "run"
