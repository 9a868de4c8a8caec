"""A pytest plugin that records each result at once, so that scripts/run_tests.py can show it."""

import json
from pathlib import Path

import pytest


def pytest_addoption(parser):
    parser.addoption("--progress", type=Path, help="append a line of JSON here for each result")


def pytest_configure(config):
    if config.option.progress and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder(config.option.progress))


class Recorder:
    """Writes the outcome of each phase of a test, and how many tests there are."""

    def __init__(self, path):
        self._file = path.open("a", buffering=1)
        self._total = 0

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids):
        self._total = len(ids)

    def pytest_runtest_logreport(self, report):
        result = (report.nodeid, report.duration, report.failed, self._total)
        print(json.dumps(result), file=self._file)

    def pytest_unconfigure(self):
        self._file.close()
