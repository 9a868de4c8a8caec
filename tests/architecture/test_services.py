"""`everbell.services` has exactly the documented names, and programs can import each of them."""

import pkgutil
import subprocess
import sys
from importlib import import_module

import pytest

from everbell import services
from support.versions.service_names import NAMES_BY_MODULE, SERVICE_NAMES


def test_it_has_exactly_the_documented_names():
    """Offer a new use case through the API and the client instead."""
    modules = [
        import_module(f"everbell.services.{module.name}")
        for module in pkgutil.iter_modules(services.__path__)
    ]

    names = {
        f"{module.__name__}.{name}"
        for module in modules
        for name in vars(module)
        if not name.startswith("_")
    }

    assert names == SERVICE_NAMES


@pytest.mark.linter
@pytest.mark.slow
def test_each_documented_import_passes_mypy(tmp_path):
    imports = [
        f"from everbell.services import {module}\n"
        f"from everbell.services.{module} import {', '.join(names.split())}\n"
        for module, names in NAMES_BY_MODULE.items()
    ]
    # One file for each module, because several have a function `get`.
    for number, text in enumerate(imports):
        (tmp_path / f"program_{number}.py").write_text(text)

    checked = subprocess.run(
        [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", "."],
        cwd=tmp_path, capture_output=True, text=True, check=False,
    )  # fmt: skip

    assert checked.stdout == "Success: no issues found in 5 source files\n"
