"""Alternates the working tree, commits and peers on bursts of async jobs and on callbacks.

``make bench-compare ARGS="main --peers"``. Each measurement has its own process, and each figure
is the median of the rounds. CPU is in microseconds for each run, in all threads.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median
from typing import NamedTuple

from bench import ROOT
from bench.compare.versions import Version, copy_base, copy_ours
from support.servers.certificates import make_certificates

TITLES = {
    "burst": "10,000 async jobs due at once",
    "calls": "1,000 callbacks each second",
    "https": "1,000 callbacks each second, over HTTPS",
    "overload": "2,000 callbacks due each second",
}
PEERS = {
    "burst": ("APScheduler, threads", "APScheduler, asyncio"),
    "calls": ("bare aiohttp",),
    "https": ("bare aiohttp",),
    "overload": (),
}
TIMEOUT_S = 150
Figures = dict[str, float]


class Candidate(NamedTuple):
    """What is measured. ``peer`` "" = Everbell itself."""

    name: str
    version: Version
    peer: str = ""


def measure(workload: str, candidate: Candidate, certificates: Path) -> Figures:
    """Run one measurement of ``throughput_round.py``."""
    version = candidate.version
    paths = os.pathsep.join((str(version.place / "src"), str(ROOT / "tests")))
    environment = os.environ | {"PYTHONPATH": paths}
    if workload == "https":
        # aiohttp loads the trusted authorities on import, so the process must start with this.
        environment["SSL_CERT_FILE"] = str(certificates / "ca.pem")
    done = subprocess.run(
        [version.python, "-m", "bench.compare.throughput_round", workload, candidate.peer],
        cwd=ROOT,
        env=environment,
        stdout=subprocess.PIPE,
        timeout=TIMEOUT_S,
        check=True,
    )
    figures: Figures = json.loads(done.stdout.splitlines()[-1])
    return figures


def print_medians(title: str, rounds_by_name: dict[str, list[Figures]]) -> None:
    """Print a table with a row for each candidate."""
    print(f"\n{title}")
    for name, rounds in rounds_by_name.items():
        medians = {key: median(figures[key] for figures in rounds) for key in rounds[0]}
        cells = (f"{key} {value:,.0f}" for key, value in medians.items())
        print(f"  {name:24}{'; '.join(cells)}", flush=True)


def main() -> None:
    """Print a table for each workload."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commits", nargs="*")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", nargs="+", choices=TITLES, default=list(TITLES))
    parser.add_argument("--peers", action="store_true")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        certificates = Path(directory)
        make_certificates(certificates, has_key_usage=True)  # bare aiohttp and 2.0 demand that
        ours = copy_ours(Path(directory, "ours"))
        versions = [Candidate("this", ours)]
        for number, commit in enumerate(options.commits):
            versions.append(Candidate(commit, copy_base(commit, Path(directory, str(number)))))
        for workload in options.only:
            peers = PEERS[workload] if options.peers else ()
            candidates = versions + [Candidate(peer, ours, peer) for peer in peers]
            rounds_by_name: dict[str, list[Figures]] = {each.name: [] for each in candidates}
            for _ in range(options.rounds):
                for candidate in candidates:
                    figures = measure(workload, candidate, certificates)
                    print("...", candidate.name, figures, file=sys.stderr)
                    rounds_by_name[candidate.name].append(figures)
                candidates.reverse()  # so that a drift of the machine's speed affects all alike
            print_medians(TITLES[workload], rounds_by_name)


if __name__ == "__main__":
    main()
