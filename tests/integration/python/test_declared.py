"""What runs is what was declared: the callable, its values, its time zone, and how it ends."""

import asyncio
import importlib
import json
import logging
import math
import subprocess
import sys

import pytest
from django.utils.datastructures import MultiValueDict

from everbell import context
from everbell.testing.kit import freeze

pytestmark = pytest.mark.slow

LIBRARY = """
import asyncio, functools, sys
from everbell import Skip
from everbell.core.attempts.functions import Failure

def dry(function):
    @functools.wraps(function)
    def wrapper():
        return function(dry_run=True)
    return wrapper

def clean(dry_run=False):
    return f"dry_run={dry_run}"

class Base:
    @classmethod
    def purge(cls):
        return cls.__name__

class Child(Base):
    pass

class Cleaner:
    app = function = "an attribute with the name of a job's"
    def __init__(self, days):
        self.days = days
    def __call__(self):
        return self.days
    def run(self):
        return -self.days

cleaner = Cleaner(7)
safe = dry(clean)
dry_partial = functools.partial(clean, True)

def skipping_task():
    raise Failure({}) from Skip("too early")

class Odd(BaseException):
    pass

ENDINGS = {
    "value": lambda: 4,
    "skip": lambda: throw(Skip("too early")),
    "skipping task": skipping_task,
    "error": lambda: throw(ValueError("no")),
    "error without text": lambda: throw(KeyError()),
    "exit 0": lambda: sys.exit(0),
    "exit 3": lambda: sys.exit(3),
    "interrupt": lambda: throw(KeyboardInterrupt()),
    "cancel": lambda: throw(asyncio.CancelledError()),
    "odd": lambda: throw(Odd("no")),
}

def throw(error):
    raise error

def end(how):
    return ENDINGS[how]()

async def end_async(how):
    await asyncio.sleep(0)
    return ENDINGS[how]()
"""
PROGRAM = """
import functools
from everbell import Everbell
from declared_library import Cleaner, clean, dry

app = Everbell("shop")
app.add(dry(clean), name="wrapped at import", mode="subprocess")
app.add(Cleaner(3), name="object at import", mode="subprocess")

@app.job(mode="subprocess")
@dry
def decorated(dry_run=False):
    return f"dry_run={dry_run}"

@app.job(name="first", mode="subprocess")
def twice():
    return 1

@app.job(name="second", mode="subprocess")
def twice():
    return 2
"""
SCRIPT = """
import asyncio, functools, json
import declared_factory
from declared_library import Cleaner, clean, safe
from everbell import Everbell

app = Everbell("script", database="memory:")
cleaner = Cleaner(1)

def locked(job):
    return lambda: f"locked {job()}"

@app.job(mode="subprocess")
def clean():
    return "the script's"

@locked
@app.job(mode="subprocess")
def guarded():
    return "work"

async def result(job):
    handle = await job.run_now()
    run = await handle.wait(120)
    return await handle.result() if run.state == "succeeded" else run.state

async def results(app):
    async with app.running():
        return dict(zip(app.jobs, await asyncio.gather(*map(result, app.jobs.values()))))

if __name__ == "__main__":
    cleaner = Cleaner(2)
    app.add(cleaner.run, name="replaced object", mode="subprocess")
    app.add(safe.__wrapped__, name="inner function", mode="subprocess")
    print(json.dumps(asyncio.run(results(app)) | asyncio.run(results(declared_factory.staging))))
"""
FACTORY = """
import functools
from declared_library import clean
from everbell import Everbell

def create(dry_run):
    app = Everbell("factory", database="memory:")
    app.add(functools.partial(clean, dry_run), name="two programs", mode="subprocess")
    return app

staging, production = create(True), create(False)
"""


@pytest.fixture
def library(tmp_path, monkeypatch):
    (tmp_path / "declared_library.py").write_text(LIBRARY)
    (tmp_path / "declared_program.py").write_text(PROGRAM)
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("declared_library")
    for name in ("declared_library", "declared_program"):
        sys.modules.pop(name, None)


async def ended(job, **parameters):
    """Run a job; return the run, and its result if it has succeeded."""
    handle = await job.run_now(**parameters)
    run = await handle.wait(120)
    return run, await handle.result() if run.state == "succeeded" else None


@pytest.mark.system
async def test_a_subprocess_runs_the_declared_callable_or_fails(library, program, caplog):
    app = importlib.import_module("declared_program").app
    app.settings |= program().settings
    by_name = {
        "variable": library.safe,
        "class": library.Child.purge,
        "object": library.cleaner,
        "method": library.cleaner.run,
        "partial": library.dry_partial,
    }
    for name, function in by_name.items():
        app.add(function, name=name, mode="subprocess")
    assert caplog.messages == []
    app.add(library.dry(library.clean), name="unnamed wrapper", mode="subprocess")
    app.add(library.Cleaner(9), name="unnamed object", mode="subprocess")
    warnings = caplog.messages
    async with app.running():
        endings = dict(
            zip(app.jobs, await asyncio.gather(*map(ended, app.jobs.values())), strict=True)
        )
    refused = [endings.pop(name)[0] for name in ("unnamed wrapper", "unnamed object")]
    assert [(run.state, run.error) for run in refused] == [("failed", text) for text in warnings]
    assert {name: result for name, (_, result) in endings.items()} == {
        **dict.fromkeys(("wrapped at import", "decorated", "variable", "partial"), "dry_run=True"),
        "object at import": 3,
        "first": 1,
        "second": 2,
        "class": "Child",
        "object": 7,
        "method": -7,
    }


async def test_a_callable_that_only_this_process_has_does_not_run_as_another(library, program):
    library.clean = library.dry(library.clean)  # as an application may do when it starts
    app = program()
    job = app.add(library.clean, mode="subprocess")
    async with app.running():
        run, _ = await ended(job)
    assert run.state == "failed"
    assert "the one callable that job clean" in run.error


def test_the_kit_refuses_what_a_node_refuses(library, program):
    app = program()
    job = app.add(library.dry(library.clean), mode="subprocess")
    with freeze(app, "2026-03-01T00:00:00Z") as time:
        assert "wouldn't give the callable" in time.run_now(job).error


@pytest.mark.system
async def test_a_function_ends_the_same_way_in_each_mode(library, program):
    app = program()
    ways = [(library.end, mode) for mode in ("thread", "inline", "subprocess")]
    ways += [(library.end_async, "auto")]
    jobs = [app.add(function, name=mode, mode=mode) for function, mode in ways]
    expected_states = dict.fromkeys(library.ENDINGS, "failed")
    expected_states |= dict.fromkeys(("value", "exit 0"), "succeeded")
    expected_states |= dict.fromkeys(("skip", "skipping task"), "skipped")
    async with app.running():
        for how, state in expected_states.items():
            endings = await asyncio.gather(*(ended(job, how=how) for job in jobs))
            assert [run.state for run, _ in endings] == [state] * len(jobs), how
            # A process has an exit code instead of an error.
            facts = {(run.reason, how != "exit 3" and run.error, result) for run, result in endings}
            assert len(facts) == 1, how


def test_each_run_gets_the_stored_values(program):
    app = program()

    def pop(first, to):
        return [first.pop(), to["people"].pop(), context().data.pop()]

    values = {"args": ([1, 2],), "kwargs": {"to": {"people": ["a", "b"]}}, "data": [8, 9]}
    job = app.add(pop, "@hourly", **values)
    values["kwargs"]["to"]["people"].append("added later")
    with freeze(app, "2026-03-01T00:30:00Z") as time:
        time.advance(hours=2)
        assert [run.result for run in time.runs(job)] == [[2, "b", 9]] * 2


def test_values_that_json_changes_get_a_warning_wherever_they_are_given(program, caplog):
    app = program()
    job = app.add(lambda **values: values, name="warned")
    with freeze(app, "2026-03-01T00:30:00Z"):
        job.run_now_sync(now=math.nan)
        job.run_at_sync("1h", later=math.inf, table={1: 2})
        job.schedules.set_sync("a", "@daily", scheduled=math.nan)
    for place in ("now is not a finite", "later is not", "scheduled is not", "int, as a key"):
        assert place in caplog.text


def test_sets_are_stored_in_one_order(program):
    letters = set("abcdefgh")
    job = program().add(print, tags=letters, kwargs={"to": [letters]})
    assert list(job.draft.definition.tags) == sorted(letters)
    assert job.draft.definition.action.kwargs == {"to": [sorted(letters)]}


async def deployed(app):
    async with app.running():
        return await app.jobs["print"].stored()


async def test_a_stored_job_keeps_its_zone_and_an_operators_choice(program, caplog):
    in_tokyo = program(settings={"server.timezone": "Asia/Tokyo"})
    in_tokyo.add(print, "@daily")
    await deployed(in_tokyo)
    without_setting = program()
    without_setting.add(print, "@daily", enabled=False)
    with caplog.at_level(logging.WARNING):
        job = await deployed(without_setting)
    assert job.definition.timezone == "Asia/Tokyo"
    assert job.enabled is True
    assert job.version == 1
    assert "keeps the time zone Asia/Tokyo" in caplog.text
    assert "stays enabled, although its code says enabled=False" in caplog.text


@pytest.mark.system
def test_a_script_runs_no_other_callable_than_the_declared_one(library, tmp_path):
    (tmp_path / "declared_factory.py").write_text(FACTORY)
    (tmp_path / "script.py").write_text(SCRIPT)
    script = subprocess.run(
        [sys.executable, "script.py"], cwd=tmp_path, capture_output=True, text=True, check=True
    )
    assert json.loads(script.stdout) == {
        "clean": "the script's",
        "guarded": "locked work",
        "replaced object": "failed",
        "inner function": "dry_run=False",
        "two programs": "failed",
    }
    assert "job replaced object can't run" in script.stderr.splitlines()[0]


def test_a_dictionary_with_several_values_for_a_key_keeps_them(library, program):
    query = MultiValueDict({"id": ["1", "2"]})
    job = program().add(library.end, kwargs={"how": query})
    assert job.draft.definition.action.kwargs == {"how": {"id": ["1", "2"]}}
