"""Runs inside this version or the previous release, so it uses only what both have.

With the argument `fields`, it prints the stored fields. Otherwise, it is an application that embeds
Everbell until its input is closed. Its first line names the source that it has imported.
"""

import asyncio
import sys

import msgspec

import everbell
from everbell.domain.job import Definition
from everbell.domain.run_input import RunInput


def print_stored_fields():
    _, schemas = msgspec.json.schema_components([Definition, RunInput])
    for record, schema in schemas.items():
        for key in schema.get("properties", ()):
            print(f"{record}.{key}")


async def serve():
    app = everbell.Everbell("shop", config="everbell.toml")
    async with app.running():
        await asyncio.to_thread(sys.stdin.read)
        assert not app.failure, app.failure


if __name__ == "__main__":
    print(everbell.__file__, flush=True)
    if sys.argv[1:] == ["fields"]:
        print_stored_fields()
    else:
        asyncio.run(serve())
