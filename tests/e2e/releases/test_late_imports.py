"""After `pip install --upgrade`, a running process of the previous release reads the new files.

If it then calls a function with an import, that module must still be there. Otherwise, a recycled
worker of a web server, for example, would start no node.
"""

import ast

import pytest

from support.versions.releases import PREVIOUS, checkout

pytestmark = pytest.mark.e2e

EXITS_SOON = {"everbell/cli/health/doctor.py"}
"""A command that runs for seconds needn't survive an upgrade."""


def is_module(source, name):
    path = source.joinpath(*name.split("."))
    return path.with_suffix(".py").is_file() or (path / "__init__.py").is_file()


def names_in(statement):
    """Return the dotted names that an import statement may load as modules."""
    if isinstance(statement, ast.Import):
        return [alias.name for alias in statement.names]
    if isinstance(statement, ast.ImportFrom):
        members = [f"{statement.module}.{alias.name}" for alias in statement.names]
        return [statement.module, *members]
    return []


def late_imports(source):
    """Return the modules of Everbell that the files in ``source`` import inside a function."""
    names = set()
    for path in source.glob("everbell/**/*.py"):
        if path.relative_to(source).as_posix() in EXITS_SOON:
            continue
        for function in ast.walk(ast.parse(path.read_bytes())):
            if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
                for statement in ast.walk(function):
                    names.update(names_in(statement))
    return {name for name in names if is_module(source, name)}


def test_each_module_that_the_previous_release_imports_late_still_exists():
    imported = late_imports(checkout(PREVIOUS) / "src")

    missing = {name for name in imported if not is_module(checkout(None) / "src", name)}

    assert "everbell.queues.redis" in imported
    assert missing == set()
