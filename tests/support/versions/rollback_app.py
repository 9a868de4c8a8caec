"""Runs inside this version or the previous release, so it imports only what both have.

With `--fields`, it prints the stored fields. Otherwise, it is an application that embeds Everbell
until its input is closed. Its first line names the source that it has imported.
"""

import argparse
import asyncio
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import msgspec

import everbell
from everbell.domain.job import Definition  # where every release has it
from everbell.domain.run_input import RunInput


def print_stored_fields():
    _, schemas = msgspec.json.schema_components([Definition, RunInput])
    for record, schema in schemas.items():
        for key in schema.get("properties", ()):
            print(f"{record}.{key}")


def remind(user):
    with Path(f"{user}.slots").open("a") as slots:
        print(everbell.context().slot, file=slots)


def three_slots(first):
    return everbell.every(1).seconds.starting(first).until(first + timedelta(seconds=2))


async def serve(options):
    app = everbell.Everbell("shop", config="everbell.toml")
    job = app.add(remind, timeout=options.timeout, misfire="all", overlap="queue")

    # These changes precede the node's start, so they meet the jobs as the last release left them.
    async with app.link.opened():
        for user in options.set:
            await job.schedules.set(user, everbell.every(1).days, user=user)
        for user in options.remove:
            assert await job.schedules.remove(user)
        if options.trial_s:
            first = datetime.fromtimestamp(options.trial_s, UTC)
            await job.schedules.set("trial", three_slots(first), user="trial")
    if options.without_node:
        return

    async with app.running():
        await asyncio.to_thread(sys.stdin.read)
        assert not app.failure, app.failure


def parse_options():
    parser = argparse.ArgumentParser()
    parser.add_argument("--fields", action="store_true")
    parser.add_argument("--timeout", type=int, default=60, help="of the declared job")
    parser.add_argument("--set", nargs="+", default=[], help="users who get a daily schedule")
    parser.add_argument("--remove", nargs="+", default=[], help="users who lose their schedule")
    parser.add_argument("--trial-s", type=int, help="the start of a schedule with bounds")
    parser.add_argument("--without-node", action="store_true")
    return parser.parse_args()


if __name__ == "__main__":
    print(everbell.__file__, flush=True)
    options = parse_options()
    if options.fields:
        print_stored_fields()
    else:
        asyncio.run(serve(options))
