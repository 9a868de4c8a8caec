"""A node works while the application is still importing a library that Everbell looks for.

Everbell uses libraries such as loguru and Sentry only if the application has imported them. During
an import, the module is already in `sys.modules`, but is still empty. The test runs a program in
which the imports of all those libraries hang. Only that of loguru ends later, during a run.
"""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

import everbell

pytestmark = pytest.mark.slow

LOOKUP = re.compile(r'(?:loaded_module|sys\.modules\.get)\("([a-z][\w.]+)"\)')

SLOW_IMPORTS = """
import importlib, importlib.util, sys, threading

LIBRARIES = sys.argv[1:]
PACKAGES = {name.rpartition(".")[0] for name in LIBRARIES}
begun, loguru_may_load = threading.Semaphore(0), threading.Event()
real_loguru = importlib.util.find_spec("loguru")

class SlowImports:
    def find_spec(self, name, path, target=None):
        if name in LIBRARIES or name in PACKAGES:
            return importlib.util.spec_from_loader(name, self, is_package=True)

    def create_module(self, spec):
        return None

    def exec_module(self, module):
        if module.__name__ == "loguru":
            begun.release()
            loguru_may_load.wait()
            module.__path__ = real_loguru.submodule_search_locations
            real_loguru.loader.exec_module(module)
        elif module.__name__ in LIBRARIES:
            begun.release()
            threading.Event().wait()  # forever

def begin():
    sys.meta_path.insert(0, SlowImports())
    for name in LIBRARIES:
        threading.Thread(target=importlib.import_module, args=[name], daemon=True).start()
        assert begun.acquire(timeout=60), name
"""
"""A module whose `begin` starts a hanging import of each library on the command line."""

PROGRAM = """
import json, pathlib, sys
from everbell import Everbell
import slow_imports

slow_imports.begin()
app = Everbell("shop", settings={"engine.poll": 0.1})

@app.job
def fails():
    raise KeyError("no such invoice")

@app.job
def logs():
    slow_imports.loguru_may_load.set()
    import loguru
    loguru.logger.info("from loguru")

def output_of(job):
    run = job.run_now_sync()
    run.wait_sync(60)
    return app.call(run.output())

app.start_background(delay_s=0)
assert app.wait_background(60)
failure = output_of(fails)

outputs = {}
outputs["the run that imports loguru"] = output_of(logs)
outputs["a later run"] = output_of(logs)
logger = sys.modules["loguru"].logger
logger.remove(0)
outputs["without a handler that prints"] = output_of(logs)
logger.remove()
outputs["after all handlers were removed"] = output_of(logs)
logger.configure(handlers=[{"sink": sys.stderr}])
outputs["after they were replaced"] = output_of(logs)

nodes = app.call(app.services.store.list_nodes())
observed = {"failure": failure, "loguru outputs": outputs, "nodes": len(nodes)}
pathlib.Path("observed.json").write_text(json.dumps(observed))
"""


def libraries_that_everbell_looks_for():
    """Search the source for its lookups of modules, so that a new library is tested too."""
    sources = Path(everbell.__file__).parent.rglob("*.py")
    libraries = {name for source in sources for name in LOOKUP.findall(source.read_text())}
    assert libraries >= {"gevent.monkey", "loguru", "sentry_sdk"}, "the search is broken"

    # Since Python 3.15, the import of a module waits until that of its package has ended.
    packages = {name.rpartition(".")[0] for name in libraries}
    return sorted(libraries - packages)


def test_libraries_are_used_only_once_their_import_has_ended(tmp_path):
    (tmp_path / "slow_imports.py").write_text(SLOW_IMPORTS)
    (tmp_path / "shop.py").write_text(PROGRAM)
    command = [sys.executable, "shop.py", *libraries_that_everbell_looks_for()]

    ended = subprocess.run(command, cwd=tmp_path, text=True, capture_output=True)

    # The node has worked, and hasn't tried to use an empty module.
    assert ended.returncode == 0, ended.stderr
    assert "AttributeError" not in ended.stderr
    observed = json.loads((tmp_path / "observed.json").read_text())
    assert observed["nodes"] == 1

    # While all imports hang, a failed run still has its error in its output.
    assert "no such invoice" in observed["failure"]

    # Once loguru is imported, each run's output has its message once, whatever its handlers are.
    for situation, output in observed["loguru outputs"].items():
        assert output.count("from loguru") == 1, situation
