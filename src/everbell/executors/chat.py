"""Sends messages to chat and on-call services with the library apprise, in a separate process.

The library blocks, and needs 50 MB of memory; the process frees both.
"""

from __future__ import annotations

import asyncio
import html
import importlib.util
import logging
import re
import sys

import msgspec

from everbell.domain.alerts import CHAT
from everbell.domain.run import Outcome
from everbell.executors.deadline import Deadline

TIMEOUT_S = 60.0
_CLASSES = {
    "slack": "NotifySlack",
    "tgram": "NotifyTelegram",
    "discord": "NotifyDiscord",
    "pagerduty": "NotifyPagerDuty",
    "pover": "NotifyPushover",
    "ntfy": "NotifyNtfy",
    "workflows": "NotifyWorkflows",
}
"""The library's class for each scheme."""
_MARKDOWN = re.compile(r"[\\*_~`|>#\[\]]")
_ACTIVE = re.compile(r"[@<]|\](?=[(:\[])")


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
    scheme = message.url.partition(":")[0]
    options = "overflow=truncate"  # services refuse messages that are too long
    title, text, body_format = message.title, message.text, "text"
    if scheme == "slack":
        # Escaped here, because older versions of the library restore mentions and links.
        options, text, body_format = f"{options}&format=text", html.escape(text, quote=False), ""
    elif scheme == "discord":
        title, text = (_inert(_MARKDOWN.sub(r"\\\g<0>", one)) for one in (title, text))
    elif scheme == "workflows":
        title, text = _inert(title), _inert(text)
    # ``Apprise.add`` would split a text into several addresses, of any service that it knows.
    service = apprise.Apprise.instantiate(f"{message.url}?{options}")
    is_expected = CHAT.fullmatch(message.url) and type(service).__name__ == _CLASSES.get(scheme)
    if service is None or not is_expected:
        logging.getLogger(__name__).error("the address is not valid for this service")
        return 1
    services = apprise.Apprise()
    services.add(service)
    return 0 if services.notify(text, title, body_format=body_format or None) else 1


def _inert(text: str) -> str:
    """Break mentions, tags and disguised links with a space of zero width."""
    return _ACTIVE.sub("\\g<0>\u200b", text)


if __name__ == "__main__":
    sys.exit(main())
