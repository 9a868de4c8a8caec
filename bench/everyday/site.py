"""One installation, and how its operations are measured."""

import http.cookiejar
import http.server
import json
import os
import re
import shutil
import struct
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

from bench.everyday import installation
from bench.everyday.installation import PROJECTS, add_failed_work, crontab_of, jobs_of

URL = "http://127.0.0.1:9091"

# Loaded as `sitecustomize`. It counts SQLite's statements in a file, and imports nothing early.
COUNTER = """
import os, sys
class Finder:
    def find_spec(self, name, path=None, target=None):
        if name != "apsw":
            return None
        sys.meta_path.remove(self)
        import apsw, mmap
        with open(os.environ["WIDE_COUNTS"], "r+b") as file:
            counts = memoryview(mmap.mmap(file.fileno(), 8)).cast("q")
        def count(event):
            counts[0] += 1
        apsw.connection_hooks.append(lambda db: db.trace_v2(apsw.SQLITE_TRACE_PROFILE, count))
        class Loaded:
            def create_module(self, spec): return apsw
            def exec_module(self, module): module.__spec__ = original
        original = apsw.__spec__
        del sys.modules["apsw"]
        return type(original)(name, Loaded())
if "WIDE_COUNTS" in os.environ:
    sys.meta_path.insert(0, Finder())
"""


class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers.get("content-length", 0)))
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


class Site:
    """One installation, perhaps with a running node."""

    def __init__(self, options, size, scratch):
        self.options, self.size, self.count = options, size, 200 * size
        self.scratch, self.place = scratch, scratch / f"site-{size}"
        self.everbell, self.python = str(options.bin / "everbell"), str(options.bin / "python")
        self.node = None
        self.database = None
        self.results = {}
        (scratch / "hook").mkdir(exist_ok=True)
        (scratch / "hook/sitecustomize.py").write_text(COUNTER)
        self.counts = {name: scratch / f"{name}.count" for name in ("command", "node")}
        for file in self.counts.values():
            file.write_bytes(bytes(8))

    def env(self, counter, extra=None):
        env = {key: it for key, it in os.environ.items() if not key.startswith("EVERBELL")}
        env.pop("PYTHONDONTWRITEBYTECODE", None)
        paths = [str(self.scratch / "hook"), self.options.peers]
        env["PYTHONPATH"] = os.pathsep.join(filter(None, paths))
        if self.database:
            env["EVERBELL_DATABASE_URL"] = self.database.url
        return env | {"WIDE_COUNTS": str(self.counts[counter])} | (extra or {})

    def wants(self, name):
        return re.search(self.options.only, name)

    def statements(self):
        if self.database:
            return self.database.round_trips()
        return sum(struct.unpack("q", it.read_bytes())[0] for it in self.counts.values())

    def node_cpu(self):
        """Return the CPU time of the node; its clock is finer than /proc/PID/stat."""
        return time.clock_gettime(~self.node.pid << 3 | 2) if self.node else 0.0

    def node_peak_mb(self):
        status = Path(f"/proc/{self.node.pid}/status").read_text()
        return int(re.search(r"VmHWM:\s+(\d+)", status)[1]) // 1024

    def call(self, argv, cwd=None, env=None):
        """Run a program, and return its CPU time, its peak memory, its exit code and its output."""
        with tempfile.TemporaryFile() as output:
            child = subprocess.Popen(
                argv,
                cwd=cwd or self.place,
                env=self.env("command", env),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
            _, status, usage = os.wait4(child.pid, 0)
            child.returncode = os.waitstatus_to_exitcode(status)
            output.seek(0)
            cpu = usage.ru_utime + usage.ru_stime
            return cpu, usage.ru_maxrss // 1024, child.returncode, output.read().decode()

    def setup(self, *words, cwd=None):
        *_, code, text = self.call([self.everbell, *words], cwd)
        if code:
            sys.exit(f"`everbell {' '.join(words)}` failed: {text[-1000:]}")
        return text

    def measure(self, name, work, rounds):
        """Keep the cheapest round. Work that takes over half a second isn't repeated."""
        if not self.wants(name):
            return
        best = None
        for _ in range(rounds):
            node, statements = self.node_cpu(), self.statements()
            cpu, memory, code, text = work()
            found = {
                "ms": round(cpu * 1000),
                "node_ms": round((self.node_cpu() - node) * 1000, 1),
                "sql": self.statements() - statements,
                "mb": memory,
                "code": code,
                "bytes": len(text),
            }
            found["total"] = found["ms"] + found["node_ms"]
            best = min(best or found, found, key=lambda it: it["total"])
            if found["total"] > 500:
                break
        self.record(name, best, "" if code in (0, 200) else text[-160:])

    def record(self, name, found, note=""):
        self.results[name] = found
        print(f"{self.size:>2}x {name:<44} {found} {' '.join(note.split())}", file=sys.stderr)

    def program(self, name, argv, rounds=2, cwd=None, env=None):
        self.measure(name, lambda: self.call(argv, cwd, env), rounds)

    def command(self, line, rounds=2, *, remote=False):
        name = f"{'server' if remote else 'local'}: {line}"
        env = self.client_env() if remote else None
        cwd = self.scratch / "elsewhere" if remote else None
        self.program(name, [self.everbell, *line.split()], rounds, cwd, env)

    def key(self):
        return json.loads((self.place / ".everbell").read_text())["cli"]

    def client_env(self):
        key = self.key()
        env = {"EVERBELL_API_KEY": key["api_key"], "EVERBELL_API_SECRET": key["api_secret"]}
        return env | {"EVERBELL_SERVER": URL}

    def request(self, name, opener, url, *, is_first=False):
        """The cost of a first visit includes what the node computes for it in the background."""

        def work():
            try:
                answer = opener.open(url, timeout=600)
            except urllib.error.HTTPError as error:
                answer = error
            text = answer.read().decode()
            if is_first:
                self.wait_until_quiet()
            return 0, self.node_peak_mb(), answer.status, text

        self.measure(name, work, 1 if is_first else 3)

    def build(self):
        kept = Path(self.options.keep or self.scratch) / f"kept-{self.size}"
        if not kept.exists():
            self.place.mkdir()
            jobs = {"owner": "team", "jobs": jobs_of(self.count)}
            (self.place / "jobs.json").write_text(json.dumps(jobs, indent=1))
            (self.place / "crontab").write_text(crontab_of(20 * self.size))
            self.setup("init")
            for project in PROJECTS[1:]:
                self.setup("project", "create", project)
            self.setup("apply", "-f", "jobs.json")
            *_, code, text = self.call([self.python, installation.__file__, "everbell.db"])
            if code:
                sys.exit(f"the history couldn't be stored: {text[-1500:]}")
            shutil.move(self.place, kept)
        shutil.rmtree(self.place, ignore_errors=True)
        shutil.copytree(kept, self.place)
        add_failed_work(self.place / "everbell.db", 20 * self.size)
        elsewhere = self.scratch / "elsewhere"
        elsewhere.mkdir(exist_ok=True)
        for name in ("jobs.json", "crontab"):
            shutil.copy(kept / name, elsewhere)

    def start(self, name, *words, cwd=None):
        """Start a node, measure it until it is ready, and wait until it has caught up."""
        statements = self.statements()
        with open(self.scratch / "node.log", "ab") as log:
            argv = [self.everbell, "start", *words]
            env = self.env("node", {"EVERBELL_TELEMETRY_METRICS": "true"})
            self.node = subprocess.Popen(
                argv, cwd=cwd or self.place, env=env, stdout=log, stderr=log
            )
        while True:
            try:
                urllib.request.urlopen(f"{URL}/readyz", timeout=60).close()
                break
            except OSError:
                if self.node.poll() is not None:
                    sys.exit((self.scratch / "node.log").read_text()[-1500:])
                time.sleep(0.1)
        for label in (name, f"{name}, until quiet"):
            cpu = self.node_cpu()
            found = {"total": round(cpu * 1000), "sql": self.statements() - statements}
            if self.wants(label):
                self.record(label, found | {"mb": self.node_peak_mb()})
            self.wait_until_quiet()

    def wait_until_quiet(self):
        for _ in range(60):
            before = self.node_cpu()
            time.sleep(1)
            if self.node_cpu() - before < 0.01:
                return

    def stop(self):
        if self.node:
            self.node.terminate()
            self.node.wait()
            self.node = None
