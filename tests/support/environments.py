"""A pytest plugin that runs the tests of a lagging library in that library's own environment.

Celery, for example, allows only an old python-dateutil. In `.venv`, it would keep all tests from
the release that users get. So `make test-setup` installs it into `.venv/celery`, and its files of
tests have ``pytestmark = pytest.mark.environment("celery")``. A single test may name another one.

In `.venv`, such a file can't even be imported. It counts as one system test for each environment
that it names, and that test runs pytest there. To select single tests, do that yourself:
``.venv/celery/bin/python -m pytest FILE -k NAME``.
"""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.requirements import ENVIRONMENTS, ROOT

MARKER = re.compile(r'pytest\.mark\.environment\("([\w-]+)"\)')
CURRENT = Path(sys.prefix).name


def environments_of(file: Path) -> list[str]:
    return sorted(set(MARKER.findall(file.read_text(encoding="utf-8"))))


class FileOfOtherEnvironments(pytest.File):
    def collect(self) -> Iterator[pytest.Function]:
        for name in environments_of(self.path):
            yield self._test_in(name)

    def _test_in(self, name: str) -> pytest.Function:
        @pytest.mark.requires(name)
        def run_file():
            command = [ROOT / ".venv" / name / "bin/python", "-m", "pytest", "-q", self.path]
            code = subprocess.call(command, cwd=ROOT)
            # A file may have only tests for `make test-deep`.
            assert code in {pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED}

        return pytest.Function.from_parent(self, name=f"in_{name}", callobj=run_file)


def pytest_pycollect_makemodule(module_path: Path, parent: pytest.Collector) -> pytest.File | None:
    if CURRENT not in ENVIRONMENTS and environments_of(module_path):
        return FileOfOtherEnvironments.from_parent(parent, path=module_path)
    return None


def is_for_this_environment(item: pytest.Item) -> bool:
    marker = item.get_closest_marker("environment")
    return marker is None or marker.args == (CURRENT,)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    others = [item for item in items if not is_for_this_environment(item)]
    config.hook.pytest_deselected(items=others)
    items[:] = filter(is_for_this_environment, items)
