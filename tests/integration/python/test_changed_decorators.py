"""A deployment changes the decorators of a subprocess job while the old node still runs."""

import importlib
import sys

import pytest

pytestmark = pytest.mark.slow

MODULE = """
import functools
from everbell import Everbell

app = Everbell("shop")

def logged(function):
    @functools.wraps(function)
    def wrapper():
        return "logged " + function()
    return wrapper

{decorators}
def clean():
    return "work"

logged_clean = logged(clean)
"""
JOB = '@app.job(name="clean", mode="subprocess")'


@pytest.fixture
def deploy(tmp_path, monkeypatch, program):
    """Return a function that writes the module, and returns it as it was first imported."""

    def write(*decorators):
        source = MODULE.format(decorators="\n".join(decorators))
        (tmp_path / "deployed_shop.py").write_text(source)
        importlib.invalidate_caches()
        module = importlib.import_module("deployed_shop")
        module.app.settings |= program().settings
        return module

    monkeypatch.syspath_prepend(tmp_path)
    yield write
    sys.modules.pop("deployed_shop", None)


async def result_of_clean(app):
    async with app.running():
        handle = await app.jobs["clean"].run_now()
        return await handle.result(120)


async def run_of_clean(app):
    async with app.running():
        handle = await app.jobs["clean"].run_now()
        return await handle.wait(120)


async def test_a_new_decorator_applies(deploy):
    shop = deploy(JOB)

    deploy(JOB, "@logged")

    assert await result_of_clean(shop.app) == "logged work"


async def test_the_output_names_a_removed_decorator(deploy):
    shop = deploy(JOB, "@logged")

    deploy(JOB)

    async with shop.app.running():
        handle = await shop.app.jobs["clean"].run_now()
        assert await handle.result(120) == "work"
        assert "job clean runs without logged.<locals>.wrapper" in await handle.output()


async def test_a_new_decorator_applies_to_a_job_that_is_declared_elsewhere(deploy):
    shop = deploy()
    shop.app.add(shop.clean, mode="subprocess")

    deploy("@logged")

    assert await result_of_clean(shop.app) == "logged work"


async def test_a_job_that_is_declared_elsewhere_fails_without_its_decorator(deploy):
    shop = deploy("@logged")
    shop.app.add(shop.clean, mode="subprocess")

    deploy()

    run = await run_of_clean(shop.app)
    assert run.state == "failed"
    assert "it lacks logged.<locals>.wrapper" in run.error


async def test_another_program_with_the_same_name_does_not_replace_a_wrapper(deploy):
    shop = deploy('@Everbell("shop").job(mode="subprocess")')
    shop.app.add(shop.logged_clean, name="clean", mode="subprocess")

    run = await run_of_clean(shop.app)

    assert run.state == "failed"
    assert "it lacks logged.<locals>.wrapper" in run.error
