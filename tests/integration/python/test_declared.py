"""What runs is what was declared: the callable, its values, its time zone, and how it ends.

A job with `mode="subprocess"` runs in a new process, which must find the callable by an import.
The callable's own name may lead elsewhere: the wrapper `dry(clean)` is also called `clean`, but
returns "dry_run=True". So the callables return values that show which of them has run.
"""

import asyncio
import importlib
import json
import logging
import math
import subprocess
import sys
from collections import namedtuple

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


@pytest.fixture
def library(tmp_path, monkeypatch):
    """Make LIBRARY and PROGRAM importable, and return the module of LIBRARY."""
    (tmp_path / "declared_library.py").write_text(LIBRARY)
    (tmp_path / "declared_program.py").write_text(PROGRAM)
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("declared_library")
    for name in ("declared_library", "declared_program"):
        sys.modules.pop(name, None)


Ending = namedtuple("Ending", "state reason error result")


async def run_to_its_end(job, **parameters):
    handle = await job.run_now(**parameters)
    run = await handle.wait(120)
    result = await handle.result() if run.state == "succeeded" else None
    return Ending(run.state, run.reason, run.error, result)


async def run_all_jobs(app, **parameters):
    """Run all jobs at the same time. Return their endings by the job's name."""
    runs = [run_to_its_end(job, **parameters) for job in app.jobs.values()]
    return dict(zip(app.jobs, await asyncio.gather(*runs), strict=True))


# --- the callable ---------------------------------------------------------------------------------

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


@pytest.mark.system
async def test_a_subprocess_runs_the_declared_callable_or_fails(library, program, caplog):
    # PROGRAM declares five jobs during its import, which a new process can repeat.
    app = importlib.import_module("declared_program").app
    app.settings |= program().settings
    results_of_program = {
        "wrapped at import": "dry_run=True",
        "object at import": 3,
        "decorated": "dry_run=True",
        "first": 1,
        "second": 2,
    }

    # Five more callables have a name in the library. None of the ten gets a warning.
    app.add(library.safe, name="variable", mode="subprocess")
    app.add(library.Child.purge, name="class", mode="subprocess")
    app.add(library.cleaner, name="object", mode="subprocess")
    app.add(library.cleaner.run, name="method", mode="subprocess")
    app.add(library.dry_partial, name="partial", mode="subprocess")
    results_of_library = {
        "variable": "dry_run=True",  # the wrapper, not the function inside it
        "class": "Child",  # not Base, which defines the method
        "object": 7,  # Cleaner(7)()
        "method": -7,  # Cleaner(7).run()
        "partial": "dry_run=True",
    }
    assert caplog.messages == []

    # No import leads to these two callables, so each gets a warning.
    app.add(library.dry(library.clean), name="unnamed wrapper", mode="subprocess")
    app.add(library.Cleaner(9), name="unnamed object", mode="subprocess")
    wrapper_warning, object_warning = caplog.messages

    async with app.running():
        endings = await run_all_jobs(app)

    # Those two fail with the text of their warnings.
    unnamed_wrapper = endings.pop("unnamed wrapper")
    unnamed_object = endings.pop("unnamed object")
    assert unnamed_wrapper.state == "failed"
    assert unnamed_wrapper.error == wrapper_warning
    assert unnamed_object.state == "failed"
    assert unnamed_object.error == object_warning

    # Each of the other ten has run its own callable.
    results = {name: ending.result for name, ending in endings.items()}
    assert results == results_of_program | results_of_library


async def test_a_callable_that_only_this_process_has_does_not_run_as_another(library, program):
    library.clean = library.dry(library.clean)  # as an application may do when it starts
    app = program()
    job = app.add(library.clean, mode="subprocess")

    async with app.running():
        ending = await run_to_its_end(job)

    assert ending.state == "failed"
    assert "the one callable that job clean" in ending.error


def test_the_kit_also_refuses_a_callable_that_no_import_leads_to(library, program):
    app = program()
    job = app.add(library.dry(library.clean), mode="subprocess")

    with freeze(app, "2026-03-01T00:00:00Z") as time:
        run = time.run_now(job)

    assert "wouldn't give the callable" in run.error


SCRIPT = """
import asyncio, functools, json
import declared_factory
from declared_library import Cleaner, clean, safe
from everbell import Everbell

app = Everbell("script", database="memory:")
cleaner = Cleaner(1)

def locked(job):
    return lambda: f"locked {job()}"

# This function takes the name of the imported `clean`.
@app.job(mode="subprocess")
def clean():
    return "the script's"

# This function is wrapped after its declaration.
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
    # A new process skips this block, so its `cleaner` would be Cleaner(1).
    cleaner = Cleaner(2)
    app.add(cleaner.run, name="replaced object", mode="subprocess")
    # This is the library's `clean`, without the wrapper that makes it a dry run.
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

# Both programs have the same name and job name, but different callables.
staging, production = create(True), create(False)
"""


@pytest.mark.system
def test_a_script_runs_no_other_callable_than_the_declared_one(library, tmp_path):
    (tmp_path / "declared_factory.py").write_text(FACTORY)
    (tmp_path / "script.py").write_text(SCRIPT)

    # The script runs each job, and prints its result, or its state if it hasn't succeeded.
    script = subprocess.run(
        [sys.executable, "script.py"], cwd=tmp_path, capture_output=True, text=True, check=True
    )

    assert json.loads(script.stdout) == {
        "clean": "the script's",  # not the library's function of that name
        "guarded": "locked work",  # with its outer decorator
        "replaced object": "failed",  # instead of running Cleaner(1)
        "inner function": "dry_run=False",  # not its wrapper `safe`
        "two programs": "failed",  # instead of running production's callable for staging
    }
    first_warning = script.stderr.splitlines()[0]
    assert "job replaced object can't run" in first_warning


# --- how a function ends --------------------------------------------------------------------------

STATE_BY_ENDING = {  # the keys are those of the library's ENDINGS
    "value": "succeeded",
    "skip": "skipped",
    "skipping task": "skipped",
    "error": "failed",
    "error without text": "failed",
    "exit 0": "succeeded",
    "exit 3": "failed",
    "interrupt": "failed",
    "cancel": "failed",
    "odd": "failed",
}


@pytest.mark.system
async def test_a_function_ends_the_same_way_in_each_mode(library, program):
    assert STATE_BY_ENDING.keys() == library.ENDINGS.keys(), "each ending is tested"

    app = program()
    app.add(library.end, name="thread", mode="thread")
    app.add(library.end, name="inline", mode="inline")
    app.add(library.end, name="subprocess", mode="subprocess")
    app.add(library.end_async, name="auto", mode="auto")

    async with app.running():
        for how, expected_state in STATE_BY_ENDING.items():
            endings = await run_all_jobs(app, how=how)

            in_thread = endings["thread"]
            for mode, ending in endings.items():
                case = f"{how} in mode {mode}"
                assert ending.state == expected_state, case
                assert ending.reason == in_thread.reason, case
                assert ending.result == in_thread.result, case
                if how != "exit 3":  # a process has an exit code instead of an error
                    assert ending.error == in_thread.error, case


# --- values and time zones ------------------------------------------------------------------------


def test_each_run_gets_its_own_copy_of_the_stored_values(program):
    app = program()

    def pop_last_items(first, to):
        return [first.pop(), to["people"].pop(), context().data.pop()]

    to = {"people": ["a", "b"]}
    job = app.add(pop_last_items, "@hourly", args=([1, 2],), kwargs={"to": to}, data=[8, 9])
    to["people"].append("added later")

    with freeze(app, "2026-03-01T00:30:00Z") as time:
        time.advance(hours=2)
        results = [run.result for run in time.runs(job)]

    assert results == [[2, "b", 9], [2, "b", 9]]


def test_values_that_json_changes_get_a_warning_wherever_they_are_given(program, caplog):
    app = program()
    job = app.add(lambda **values: values, name="warned")

    with freeze(app, "2026-03-01T00:30:00Z"):
        job.run_now_sync(now=math.nan)
        job.run_at_sync("1h", later=math.inf, table={1: 2})
        job.schedules.set_sync("a", "@daily", scheduled=math.nan)

    for place in ("now is not a finite", "later is not", "scheduled is not", "int, as a key"):
        assert place in caplog.text


def test_sets_are_stored_in_alphabetical_order(program):
    letters = set("abcdefgh")

    job = program().add(print, tags=letters, kwargs={"to": [letters]})

    assert list(job.draft.definition.tags) == list("abcdefgh")
    assert job.draft.definition.action.kwargs == {"to": [list("abcdefgh")]}


def test_a_dictionary_with_several_values_for_a_key_keeps_them(library, program):
    query = MultiValueDict({"id": ["1", "2"]})

    job = program().add(library.end, kwargs={"how": query})

    assert job.draft.definition.action.kwargs == {"how": {"id": ["1", "2"]}}


async def deployed(app):
    """Start and stop a program, and return its stored job `print`."""
    async with app.running():
        return await app.jobs["print"].stored()


async def test_a_stored_job_keeps_its_zone_and_stays_enabled(program, caplog):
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
