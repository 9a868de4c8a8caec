"""A node works while the application is still importing a library that Everbell looks for."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

import everbell

pytestmark = pytest.mark.slow

LOOKUP = re.compile(r'(?:loaded_module|sys\.modules\.get)\("([a-z][\w.]+)"\)')

PROGRAM = """
import importlib, importlib.util, sys, threading
from everbell import Everbell

LIBRARIES = sys.argv[1:]
PACKAGES = {name.rpartition(".")[0] for name in LIBRARIES}
begun, may_end = threading.Semaphore(0), threading.Event()
real_loguru = importlib.util.find_spec("loguru")

class SlowImports:
    def find_spec(self, name, path, target=None):
        if name in LIBRARIES or name in PACKAGES:
            return importlib.util.spec_from_loader(name, self, is_package=True)

    def create_module(self, spec):
        return None

    def exec_module(self, module):
        if module.__name__ in LIBRARIES:
            begun.release()
            (may_end if module.__name__ == "loguru" else threading.Event()).wait()
            module.__path__ = real_loguru.submodule_search_locations
            real_loguru.loader.exec_module(module)

sys.meta_path.insert(0, SlowImports())
for name in LIBRARIES:
    threading.Thread(target=importlib.import_module, args=[name], daemon=True).start()
    assert begun.acquire(timeout=60), name

app = Everbell("shop", settings={"engine.poll": 0.1})

@app.job
def fails():
    raise KeyError("no such invoice")

@app.job
def logs():
    may_end.set()
    import loguru
    loguru.logger.info("from loguru")

def output_of(job):
    run = job.run_now_sync()
    run.wait_sync(60)
    return app.call(run.output())

app.start_background(delay_s=0)
assert app.wait_background(60)
assert "no such invoice" in output_of(fails)
assert output_of(logs).count("from loguru") == 1, "the run that imports it"
assert output_of(logs).count("from loguru") == 1, "a later run"
sys.modules["loguru"].logger.remove(0)
assert output_of(logs).count("from loguru") == 1, "without a handler that prints"
sys.modules["loguru"].logger.remove()
assert output_of(logs).count("from loguru") == 1, "after all handlers were removed"
sys.modules["loguru"].logger.configure(handlers=[{"sink": sys.stderr}])
assert output_of(logs).count("from loguru") == 1, "after they were replaced"
assert len(app.call(app.services.store.list_nodes())) == 1
"""


def test_libraries_are_used_only_once_their_import_has_ended(tmp_path):
    sources = Path(everbell.__file__).parent.rglob("*.py")
    libraries = {name for source in sources for name in LOOKUP.findall(source.read_text())}
    assert libraries >= {"gevent.monkey", "loguru", "sentry_sdk"}
    # Since Python 3.15, the import of a module waits until that of its package has ended.
    libraries -= {name.rpartition(".")[0] for name in libraries}
    (tmp_path / "shop.py").write_text(PROGRAM)
    command = [sys.executable, "shop.py", *sorted(libraries)]
    ended = subprocess.run(command, cwd=tmp_path, text=True, capture_output=True)
    assert ended.returncode == 0, ended.stderr
    assert "AttributeError" not in ended.stderr
