"""Sends messages to chat and on-call services with the library apprise, in a separate process.

The library blocks, and needs 50 MB of memory; the process frees both.
"""

from __future__ import annotations

import asyncio
import importlib.util
import logging
import sys

import msgspec

from everbell.domain.run import Outcome
from everbell.executors.deadline import Deadline

TIMEOUT_S = 60.0


class ChatMessage(msgspec.Struct, frozen=True):
    """What the process reads. ``url`` names the service and has its tokens."""

    url: str
    title: str
    text: str


def is_installed() -> bool:
    """Return whether this node has the library."""
    return importlib.util.find_spec("apprise") is not None


async def send(message: ChatMessage, cancel: asyncio.Event) -> Outcome:
    """Send a message, and return whether the service accepted it."""
    pipe = asyncio.subprocess.PIPE
    command = (sys.executable, "-P", "-m", "everbell.executors.chat")
    process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, stderr=pipe)
    service = message.url.partition(":")[0]
    deadline = Deadline(cancel, TIMEOUT_S)
    try:
        done = await deadline.run(process.communicate(msgspec.json.encode(message)))
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if done is None:
        if deadline.timed_out:
            return Outcome(state="timed_out", error=f"{service}: no response in {TIMEOUT_S:g} s")
        return Outcome(state="cancelled")
    if process.returncode == 0:
        return Outcome(state="succeeded")
    lines = done[1].decode("utf-8", "replace").split("\n")
    reason = next((line.strip() for line in reversed(lines) if line.strip()), "it gave no reason")
    return Outcome(state="failed", error=f"{service}: {reason[:300]}")


def main() -> int:
    """Send the message on stdin; return the exit code."""
    import apprise  # takes 0.3 s

    logging.basicConfig(format="%(message)s", level=logging.WARNING)
    message = msgspec.json.decode(sys.stdin.buffer.read(), type=ChatMessage)
    services = apprise.Apprise()
    url = f"{message.url}?overflow=truncate"  # services refuse messages that are too long
    return 0 if services.add(url) and services.notify(message.text, message.title) else 1


if __name__ == "__main__":
    sys.exit(main())
