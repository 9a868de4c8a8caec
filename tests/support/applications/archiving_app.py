"""An application that stores reminders, while a thread archives the folder of its database.

Its argument is ``node``, or ``web`` for a process that opens the database for each call. It stops
when the file ``stop`` exists.
"""

import asyncio
import contextlib
import io
import os
import sys
import threading
import time
import zipfile
from datetime import timedelta
from pathlib import Path

from everbell import Everbell, context

ARCHIVED_BYTES = 4096
"""Of each file. Closing a file drops the locks, and short reads make that frequent."""


def archive(folder):
    """Open, read and close each file, as a backup does."""
    with zipfile.ZipFile(io.BytesIO(), "w") as backup:
        for path in folder.iterdir():
            with contextlib.suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
                backup.writestr(path.name, file.read(ARCHIVED_BYTES))


def keep_archiving():
    while True:
        archive(Path("data"))
        time.sleep(0.001)


def append(name, line):
    with open(name, "a") as file:
        file.write(f"{line}\n")


def tick():
    append("slots", context().slot)


def remind():
    raise AssertionError("reminders are due after the test")


async def main(role):
    app = Everbell("shop")
    # By default, a run that the kill interrupts would be repeated.
    app.add(tick, "@every 1s", name="tick", overlap="allow", delivery="at_most_once")
    reminder = app.add(remind, None, name="remind")
    has_node = role == "node"
    threading.Thread(target=keep_archiving, daemon=True).start()
    async with app.running() if has_node else contextlib.nullcontext():
        while not os.access("stop", os.F_OK):
            async with contextlib.nullcontext() if has_node else app.link.opened():
                run = await reminder.run_at(timedelta(days=1))
            append(f"accepted-{os.getpid()}", run.id)
            await asyncio.sleep(0.005)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
