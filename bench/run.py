"""Runs all benchmarks, each in a separate process, and compares every figure with a reference.

``python bench/run.py [--quick] [--json]``: the references (other schedulers, bare drivers) are
measured in the same run, because machines differ; only ratios can be compared. All results are in
``bench/results/latest.json``.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

HERE = Path(__file__).parent
BENCHES = ("cron", "store", "storm", "python", "peers", "http", "commands", "scale", "django")
BENCHES += ("agents", "callbacks", "size", "processes", "needs", "containers", "later", "rest")
QUICK = frozenset(BENCHES) - {"cron", "store"}


def measure(name: str, *, quick: bool) -> dict[str, Any]:
    """Run one benchmark and return its results."""
    words = [sys.executable, str(HERE / f"{name}_bench.py"), "--json"]
    if quick and name in QUICK:
        words.append("--quick")
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{name}_bench.py failed:\n{done.stderr}")
    found: dict[str, Any] = json.loads(done.stdout)
    return found


def table(found: dict[str, Any]) -> list[tuple[str, str, str, str]]:
    """Return rows of (what, ours, yardstick, ratio)."""
    rows = [*_cron(found["cron"]), *_storms(found), *_python(found), *_precision(found["storm"])]
    rows += [*_callbacks(found["callbacks"]), *_size(found["size"]), _processes(found["processes"])]
    rows += [*_http(found["http"]), _commands(found["commands"])]
    rows += [*_scale(found["scale"]), *_django(found["django"]), *_agents(found["agents"])]
    return [
        *rows,
        *_needs(found["needs"]),
        _containers(found["containers"]),
        _later(found["later"]),
        _rest(found["rest"]),
    ]


def _cron(cron: dict[str, Any]) -> list[tuple[str, str, str, str]]:
    return [
        (
            f"next slot of {row['text']} in {row['tz']}",
            f"{row['everbell_us']} us",
            f"cronsim {row['cronsim_us']} us, croniter {row['croniter_us']} us",
            f"{row['times_cronsim']}x, {row['times_croniter']}x as fast",
        )
        for row in cron["rows"]
    ]


def _storms(found: dict[str, Any]) -> list[tuple[str, str, str, str]]:
    bare = found["store"]["bare_cycles_per_s"]
    rows = [
        (
            "claim and end through the store",
            f"{found['store']['store_cycles_per_s']}/s",
            f"bare driver, same durable rows {bare}/s",
            f"{found['store']['ratio']}",
        )
    ]
    for storm in found["storm"]["storm"]:
        peers = [peer for peer in found["peers"]["peers"] if peer["jobs"] == storm["jobs"]]
        beside = ", ".join(f"{peer['peer']} {peer['starts_per_s']}/s" for peer in peers)
        ratios = [storm["starts_per_s"] / max(peer["starts_per_s"], 1) for peer in peers]
        durable = storm["jobs"] / storm["ledger_ms"] * 1000
        rows.append(
            (
                f"storm of {storm['jobs']}, lost {storm['lost']}, doubled {storm['doubled']}",
                f"{storm['starts_per_s']} starts/s ({durable:.0f}/s with the durable end)",
                beside,
                ", ".join(f"{ratio:.2g}x" for ratio in ratios),
            )
        )
    return rows


def _python(found: dict[str, Any]) -> list[tuple[str, str, str, str]]:
    memory = {peer["jobs"]: peer for peer in found["peers"]["peers"] if "memory" in peer["peer"]}
    rows = []
    for storm in found["python"]["storm"]:
        peer = memory.get(storm["jobs"], next(iter(memory.values())))
        ratio = storm["starts_per_s"] / max(peer["starts_per_s"], 1)
        rows.append(
            (
                f"storm of {storm['jobs']} Python jobs, {storm['mode']}",
                f"{storm['starts_per_s']} starts/s, {storm['cpu_us_per_run']} us of CPU each",
                f"{peer['peer']}, nothing durable {peer['starts_per_s']}/s",
                f"{ratio:.2g}x, lost {storm['lost']}, doubled {storm['doubled']}",
            )
        )
    return rows


def _precision(storm: dict[str, Any]) -> list[tuple[str, str, str, str]]:
    return [
        (
            f"lateness at {row['rate']}/s, {'spread' if row['spread'] else 'all at the second'}",
            f"p50 {row['p50_ms']}, p99 {row['p99_ms']}, max {row['max_ms']} ms",
            "event loop's timer 1 ms",
            f"{row['early']} early of {row['runs']}",
        )
        for row in storm["precision"]
    ]


def _http(http: dict[str, Any]) -> list[tuple[str, str, str, str]]:
    return [
        (
            f"HTTP callbacks, {name}",
            f"{http[name]['runs_per_s']}/s, {http[name]['cpu_us_per_run']} us of CPU each",
            f"bare client {http['bare']['runs_per_s']}/s",
            f"{http[name]['of_bare']}",
        )
        for name in http
        if name != "bare"
    ]


def _callbacks(found: dict[str, Any]) -> list[tuple[str, str, str, str]]:
    return [
        (
            f"1,000 callbacks each second, {what}",
            f"{found['node'][key]} {unit}, lost {found['lost']}",
            f"bare aiohttp {found['bare'][key]} {unit}",
            f"{found[f'{what}_ratio']} (target: {target})",
        )
        for what, key, unit, target in (
            ("lateness", "p99_ms", "ms (p99)", 1.15),
            ("cpu", "cpu_us_per_run", "us each", 1.5),
        )
    ]


def _size(found: dict[str, Any]) -> list[tuple[str, str, str, str]]:
    base = "make bench BASE=..."
    stored = "{jobs_per_s}/s, {job_bytes} bytes each, and {audit_bytes} in the audit log"
    return [
        ("storing jobs through the API", stored.format(**found["storing"]), base, ""),
        *(
            (f"everbell {name}", "{cpu_s} s of CPU, {rss_mb} MB".format(**found[name]), base, "")
            for name in ("apply", "export", "verify")
        ),
    ]


def _processes(found: dict[str, Any]) -> tuple[str, str, str, str]:
    what = "Python jobs with --processes 2"
    return (what, f"{found['two']} runs/s", f"one process {found['one']}/s", f"{found['ratio']}")


def _containers(found: dict[str, Any]) -> tuple[str, str, str, str]:
    return (
        f"idle node with {found['containers']} labeled containers",
        f"{found['cpu_percent']} % of a core",
        f"without labels {found['alone_cpu_percent']} %",
        "target: under 5 %",
    )


def _commands(found: dict[str, Any]) -> tuple[str, str, str, str]:
    peer = f", supercronic {found['supercronic_ms']:.0f} ms" if "supercronic_ms" in found else ""
    return (
        f"lateness of {found['jobs']} shell commands due at once",
        f"p99 {found['everbell_ms']:.0f} ms, node and launcher {found['rss_mb']:.0f} MB",
        f"bare posix_spawn loop {found['bare_ms']:.0f} ms{peer}",
        f"{found['ratio']}x as late (target: 1.7)",
    )


def _scale(scale: dict[str, Any]) -> list[tuple[str, str, str, str]]:
    return [
        (
            f"node with {row['schedules']} schedules ({row['node']})",
            f"start {row['start_s']} s, {row['rss_mb']} MB, {row['cpu_percent']} % of a core",
            "an empty node",
            f"+{row['rss_over_empty_mb']} MB",
        )
        for row in scale["scale"]
    ]


def _django(found: dict[str, Any]) -> list[tuple[str, str, str, str]]:
    places = {"outside": "in a new process", "inside": "in the runner"}
    return [
        (
            f"Django command {place}",
            f"{found[name]['runner_ms']} ms from request to end",
            f"called directly {found[name]['direct_ms']} ms",
            f"+{found[name]['overhead_ms']} ms",
        )
        for name, place in places.items()
    ]


def _agents(found: dict[str, Any]) -> list[tuple[str, str, str, str]]:
    return [
        (
            f"node with {found['agents']} idle agents",
            f"{found['cpu_percent']} % of a core",
            f"without agents {found['alone_cpu_percent']} %",
            "target: under 10 %",
        ),
        (
            "lateness of commands on an agent at 10/s",
            f"p99 {found['p99_ms']} ms, agent and launcher {found['rss_mb']} MB",
            f"on the node {found['node_p99_ms']} ms",
            "targets: under 1000 ms and 50 MB",
        ),
    ]


def _needs(found: dict[str, Any]) -> list[tuple[str, str, str, str]]:
    figures = "{cpu_percent} % of a core, {rss_mb} MB, lateness of others {p99_ms} ms (p99)"
    return [
        (
            "start after the last run that it needs",
            f"{found['without']['gap_ms']} ms (median)",
            f"beside {found['waiting']} waiting runs {found['with']['gap_ms']} ms",
            "target: under 100 ms",
        ),
        (
            f"node with {found['waiting']} waiting runs",
            figures.format(**found["with"]),
            figures.format(**found["without"]),
            f"targets: +10 %, +50 MB, +100 ms; while they are queued {found['burst_ms']} ms",
        ),
    ]


def _later(found: dict[str, Any]) -> tuple[str, str, str, str]:
    figures = "{rss_mb} MB, lateness of others {p99_ms} ms (p99), status {status_ms} ms"
    return (
        f"node with {found['future']} future runs",
        figures.format(**found["with"]),
        figures.format(**found["without"]),
        "targets: +20 MB, +100 ms",
    )


def _rest(found: dict[str, Any]) -> tuple[str, str, str, str]:
    return (
        "node at rest, with 30 daily jobs",
        "{wakeups_per_s} wake-ups/s, {cpu_percent} % of a core".format(**found),
        "{written_mb_per_day} MB written each day, {pss_mb} MB (PSS)".format(**found),
        "",
    )


def main() -> None:
    """Measure everything and print it."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="smaller numbers, about a minute")
    parser.add_argument("--json", action="store_true")
    given = parser.parse_args()
    found: dict[str, Any] = {}
    for name in BENCHES:
        print(f"... {name}", file=sys.stderr, flush=True)
        found[name] = measure(name, quick=given.quick)
    results = HERE / "results"
    results.mkdir(exist_ok=True)
    (results / "latest.json").write_text(json.dumps(found, indent=1))
    if given.json:
        print(json.dumps(found, indent=1))
        return
    for row in table(found):
        print("{:52}  {:64}  {:58}  {}".format(*row))


if __name__ == "__main__":
    main()
