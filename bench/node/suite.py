"""Runs the short benchmarks of one node, each in its own process: ``make bench``."""

import argparse
import subprocess
import sys

BENCHMARKS = ("next_slots", "burst", "lateness", "commands", "many_jobs", "rest")


def main() -> None:
    """Print the name and the figures of each benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="smaller sizes and fewer rounds")
    options = parser.parse_args()
    for name in BENCHMARKS:
        print(f"\n{name}", flush=True)
        command = [sys.executable, "-m", f"bench.node.{name}"]
        if options.quick:
            command.append("--quick")
        subprocess.run(command, check=True)


if __name__ == "__main__":
    main()
