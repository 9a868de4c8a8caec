"""Measures what users wait for, on a usual installation and on one ten times as large.

    make bench-everyday ARGS="--only '^page: /ui/jobs' --sizes 1"

It prints CPU milliseconds (the command's and the node's together), SQL statements and peak memory.
It never measures wall time, so the machine needn't be idle, but the node uses the default port.
The usual installation has 200 jobs and two weeks of history, about 20,000 runs.

A `local` command opens the database itself, a `socket` command finds a node on the same database,
and a `server` command uses EVERBELL_SERVER. A `postgres` command does that too, and has round trips
instead of statements, like `distant`, which repeats `features` on PostgreSQL.
A command's memory is never below this script's own, about 30 MB. For `api`
and `page`, it is the node's peak so far.
"""

import argparse
import http.cookiejar
import http.server
import json
import os
import re
import sys
import tempfile
import threading
from pathlib import Path

from bench.everyday.installation import RECEIVER_PORT
from bench.everyday.large_features import with_large_features, with_large_features_on_postgres
from bench.everyday.operations import (
    command_line,
    in_django,
    in_python,
    on_postgres,
    through_a_node,
    with_unusual_inputs,
)
from bench.everyday.site import Receiver, Site

PARTS = {
    command_line: ("local", "python"),
    through_a_node: ("node", "socket", "server", "api", "page", "client"),
    in_python: ("embedded",),
    in_django: ("django",),
    with_unusual_inputs: ("unusual",),
    with_large_features: ("features",),
    on_postgres: ("postgres",),
    with_large_features_on_postgres: ("distant",),
}


def print_table(results):
    small, large = results[min(results)], results[max(results)]
    sizes = f"{min(results)}x / {max(results)}x"
    print(f"operation | CPU ms, {sizes} | growth | SQL statements | peak MB\n{'--- | ' * 4}---")
    for name, first in small.items():
        last = large.get(name, first)
        cpu = f"{first['total']:,.0f} / {last['total']:,.0f}"
        growth = last["total"] / max(first["total"], 1)
        rest = " | ".join(f"{first[it]} / {last[it]}" for it in ("sql", "mb"))
        print(f"`{name}` | {cpu} | {growth:.1f} | {rest}")


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument(
        "path", nargs="?", type=Path, default=Path(sys.prefix), help="an installed Everbell"
    )
    parser.add_argument(
        "--only", default="", help="operations to measure, such as '^page: /ui/jobs'"
    )
    parser.add_argument("--sizes", default="1,10", help="multiples of 200 jobs")
    parser.add_argument(
        "--keep", type=os.path.abspath, help="reuse the installations in this directory"
    )
    parser.add_argument("--json", type=Path, help="also write the figures to this file")
    parser.add_argument(
        "--peers", type=os.path.abspath, help="a directory with APScheduler 3 and SQLAlchemy"
    )
    options = parser.parse_args()
    path = options.path.absolute()
    options.bin = (
        path.parent if path.is_file() else path / "bin" if (path / "bin").is_dir() else path
    )
    if options.keep:
        os.makedirs(options.keep, exist_ok=True)
    receiver = http.server.ThreadingHTTPServer(("127.0.0.1", RECEIVER_PORT), Receiver)
    threading.Thread(target=receiver.serve_forever, daemon=True).start()
    named = {
        it for names in PARTS.values() for it in names if re.search(rf"\b{it}\b", options.only)
    }
    results = {}
    with tempfile.TemporaryDirectory() as scratch:
        for size in map(int, options.sizes.split(",")):
            site = Site(options, size, Path(scratch))
            try:
                site.build()
                for part, names in PARTS.items():
                    if not named or named & set(names):
                        part(site)
            finally:
                site.stop()
            results[size] = site.results
            if options.json:
                options.json.write_text(json.dumps(results, indent=1))
    print_table(results)


if __name__ == "__main__":
    main()
