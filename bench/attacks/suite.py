"""Measures how late a quiet project's jobs start while another project or a stranger attacks.

``make bench-attacks`` (``ARGS=--quick``: six minutes; ``ARGS="--only header,lists"``: some). Each
round has a real node with default settings on a new SQLite file, and 20 jobs of a quiet project,
each of which calls a target every second. The target records the times. Lateness is the difference
to the slot. A slot without a callback 3 s after the round counts as missed, and as late as that.
Rounds without and with the attack alternate.

Attackers are processes with the lowest priority, because real ones would not share the node's
cores. The first row, ``busy``, does not attack: its process only uses a core, to show the remaining
effect.

The exit code is 1 if a slot was missed, or if an attack increased the p99 of the lateness by more
than 100 ms (median of the rounds). The results are in ``bench/results/attacks.json``.
"""

import argparse
import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Any

from bench import RESULTS
from bench.attacks.attackers import ATTACKS
from support.processes.free_ports import free_port
from support.proof.record import now_us, read

HERE = Path(__file__).parent
RESULTS_FILE = RESULTS / "attacks.json"
JOBS = 20
US = 1_000_000
GRACE_S = 3
MOST_MS = 100.0
SETTINGS = {"EVERBELL_EXECUTION_SHUTDOWN_GRACE": "0.5", "EVERBELL_EXECUTION_KILL_GRACE": "0.5"}


@contextlib.contextmanager
def process(*words: object, **more: Any) -> Iterator[subprocess.Popen[str]]:
    """Run a Python program, and always end it."""
    words = (sys.executable, *map(str, words))
    with subprocess.Popen(words, text=True, **more) as running:
        try:
            yield running
        finally:
            running.send_signal(signal.SIGTERM)
            try:
                running.wait(10)
            except subprocess.TimeoutExpired:
                running.kill()


class Api:
    """The node's API, used by its administrator."""

    def __init__(self, place: Path, port: int) -> None:
        own = json.loads((place / ".everbell").read_text())["cli"]
        self.port = port
        self.headers = _headers(own)

    def call(self, path: str, body: Any = None) -> Any:
        """Read something, or create it if there is a body."""
        url = f"http://127.0.0.1:{self.port}/api/v1{path}"
        content = None if body is None else json.dumps(body).encode()
        headers = {**self.headers, "content-type": "application/json"}
        with urllib.request.urlopen(
            urllib.request.Request(url, content, headers), timeout=20
        ) as got:
            return json.load(got)["data"]

    def ready(self, node: subprocess.Popen[str]) -> None:
        """Wait until the node accepts its administrator; another program may use its port."""
        end = time.monotonic() + 30
        while node.poll() is None and time.monotonic() < end:
            with contextlib.suppress(OSError):
                self.call("/projects")
                return
            time.sleep(0.05)
        sys.exit(f"the node does not start on port {self.port}")


def _headers(credential: dict[str, str]) -> dict[str, str]:
    return {"x-api-key": credential["api_key"], "x-secret-key": credential["api_secret"]}


def quiet_jobs(api: Api, target: int) -> dict[int, int]:
    """Create the quiet project's jobs; return when they are due within each second (us)."""
    api.call("/projects", {"name": "quiet"})
    phases = {}
    for number in range(JOBS):
        phase_us = number * US // JOBS
        job = {
            "name": f"quiet {number}",
            "project": "quiet",
            "schedule": "@every 1s",
            "anchor_at": f"2026-01-01T00:00:00.{phase_us:06}Z",
            "action": {"kind": "http", "url": f"http://127.0.0.1:{target}/0"},
        }
        phases[api.call("/jobs", job)["id"]] = phase_us
    return phases


def tenant(api: Api) -> str:
    """Create the attacker's project and keys; return what the attacker needs, as a line."""
    api.call("/projects", {"name": "attacker"})
    keys = {"admin": api.headers}
    for name, scopes in (("write", ["read", "run", "write"]), ("read", ["read"])):
        made = api.call("/credentials", {"name": name, "scopes": scopes, "project": "attacker"})
        keys[name] = _headers(made)
    return json.dumps({"port": api.port, "keys": keys}) + "\n"


def turn(template: Path, attack: str | None, seconds: int) -> dict[str, Any]:
    """Run a new node for a while, maybe with an attack; return the results of quiet jobs."""
    with contextlib.ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="everbell-bench-")))
        shutil.copytree(template, place, dirs_exist_ok=True)
        port = free_port()
        target = free_port()
        log = place / "target.log"
        receiver = ("-m", "support.proof.receiver", "--port", target, "--log", log)
        stack.enter_context(process(*receiver))
        noise = stack.enter_context((place / "node.log").open("w"))
        env = {**os.environ, **SETTINGS, "EVERBELL_SERVER_PORT": str(port)}
        node = stack.enter_context(
            process("-m", "everbell", "start", cwd=place, env=env, stdout=noise, stderr=noise)
        )
        api = Api(place, port)
        api.ready(node)
        phases = quiet_jobs(api, target)
        attacker = stack.enter_context(_attacker(attack, tenant(api), seconds)) if attack else None
        time.sleep(2)
        first_s = now_us() // US + 1
        slots = {
            (job, (first_s + second) * US + phase)
            for job, phase in phases.items()
            for second in range(seconds)
        }
        time.sleep(first_s - now_us() / US)
        answers = {}
        if attacker is None:
            time.sleep(seconds)
        else:
            said, _ = attacker.communicate("go\n", timeout=seconds + 30)
            answers = json.loads(said)
        calls = _calls(log, slots)
        while len(calls) < len(slots) and now_us() < (first_s + seconds + GRACE_S) * US:
            time.sleep(0.1)
            calls = _calls(log, slots)
        now = now_us()
        late = sorted((calls.get(slot, now) - slot[1]) / 1000 for slot in slots)
        return {
            "p50_ms": round(_part(late, 0.5), 1),
            "p99_ms": round(_part(late, 0.99), 1),
            "slots": len(slots),
            "missed": len(slots) - len(calls),
            "peak_mb": _peak_mb(node.pid),
            "answers": answers,
        }


@contextlib.contextmanager
def _attacker(name: str, known: str, seconds: int) -> Iterator[subprocess.Popen[str]]:
    """Yield an attacker that is prepared and waits for a line."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with process(HERE / "attackers.py", name, seconds, **pipes) as running:
        assert running.stdin is not None
        assert running.stdout is not None
        running.stdin.write(known)
        running.stdin.flush()
        if running.stdout.readline() != "ready\n":
            sys.exit(f"the attack {name} could not be prepared")
        yield running


def _calls(log: Path, slots: set[tuple[int, int]]) -> dict[tuple[int, int], int]:
    """Return when the target was first called for each of the slots, if it was."""
    found: dict[tuple[int, int], int] = {}
    for seen in read(log):
        if seen.kind == "start" and seen.key is not None and not seen.key.trigger_id:
            found.setdefault((seen.key.job_id, seen.key.slot_us), seen.at_us)
    return {slot: at for slot, at in found.items() if slot in slots}


def _part(values: list[float], share: float) -> float:
    return values[int(len(values) * share)]


def _peak_mb(pid: int) -> int:
    """Return the peak memory use of a process."""
    status = Path(f"/proc/{pid}/status").read_text()
    [line] = [line for line in status.splitlines() if line.startswith("VmHWM")]
    return int(line.split()[1]) // 1024


def row(name: str, turns: list[dict[str, dict[str, Any]]]) -> dict[str, Any]:
    """Summarize the rounds of one attack, and whether the quiet project was safe."""
    added = median(one["attack"]["p99_ms"] - one["quiet"]["p99_ms"] for one in turns)
    found = {
        "attack": name,
        "quiet_p99_ms": median(one["quiet"]["p99_ms"] for one in turns),
        "attack_p99_ms": median(one["attack"]["p99_ms"] for one in turns),
        "added_p99_ms": round(added, 1),
        "missed": sum(one["attack"]["missed"] for one in turns),
        "quiet_missed": sum(one["quiet"]["missed"] for one in turns),
        "slots": sum(one["attack"]["slots"] for one in turns),
        "peak_mb": max(one["attack"]["peak_mb"] for one in turns),
        "quiet_peak_mb": max(one["quiet"]["peak_mb"] for one in turns),
        "answers": turns[-1]["attack"]["answers"],
    }
    found["safe"] = added <= MOST_MS and not found["missed"]
    return found


def _line(found: dict[str, Any]) -> str:
    missed = f"{found['missed']} of {found['slots']} slots missed"
    if found["quiet_missed"]:
        missed += f" (without the attack: {found['quiet_missed']})"
    answers = ", ".join(f"{many} x {answer}" for answer, many in found["answers"].items())
    return (
        f"{'ok    ' if found['safe'] else 'FAILED'} {found['attack']:10}"
        f" p99 {found['quiet_p99_ms']:7} -> {found['attack_p99_ms']:7} ms"
        f" ({found['added_p99_ms']:+8} ms)  {missed:28}"
        f"  peak {found['quiet_peak_mb']:4} -> {found['peak_mb']:5} MB  answers: {answers}"
    )


def main() -> None:
    """Run the attacks, and print a line for each."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="one round of 6 s: six minutes")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=10, help="length of a turn")
    parser.add_argument("--only", default=",".join(ATTACKS), help=f"some of {','.join(ATTACKS)}")
    parser.add_argument("--json", action="store_true")
    given = parser.parse_args()
    names = given.only.split(",")
    if unknown := set(names) - set(ATTACKS):
        parser.error(f"--only knows {', '.join(ATTACKS)}, not {', '.join(sorted(unknown))}")
    rounds, seconds = (1, 6) if given.quick else (given.rounds, given.seconds)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # nodes and attackers are ended first
    RESULTS.mkdir(exist_ok=True)
    rows = []
    with tempfile.TemporaryDirectory(prefix="everbell-bench-") as place:
        subprocess.run(
            [sys.executable, "-m", "everbell", "init", place], check=True, capture_output=True
        )
        for name in names:
            kinds = {"quiet": None, "attack": name}
            turns = [
                {kind: turn(Path(place), attack, seconds) for kind, attack in kinds.items()}
                for _ in range(rounds)
            ]
            rows.append(row(name, turns))
            RESULTS_FILE.write_text(json.dumps(rows, indent=1))
            if not given.json:
                print(_line(rows[-1]), flush=True)
    if given.json:
        print(json.dumps(rows, indent=1))
    sys.exit(not all(one["safe"] for one in rows))


if __name__ == "__main__":
    main()
