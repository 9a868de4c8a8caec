"""``everbell ping``: reports a job that runs outside of Everbell."""

from __future__ import annotations

import contextlib
import os
import re
import secrets
import signal
import subprocess
import sys
from threading import Thread
from typing import IO, TYPE_CHECKING
from urllib.parse import urlsplit

import click

from everbell.cli.base import project_option, state
from everbell.cli.connection import connect, get_job
from everbell.cli.job_options import TakesCommand
from everbell.cli.messages import EXIT_OK, UsageError, say
from everbell.domain.errors import EverbellError
from everbell.domain.pings import MAX_TEXT

if TYPE_CHECKING:
    from everbell.client.errors import ClientError

TOKEN = re.compile(r"[0-9]+-[0-9a-f]{32}")
TIMEOUT_S = 10.0
PAUSES_S = (1.0, 2.0, 4.0, 8.0, 16.0)
"""Pauses between attempts to reach the server."""
NOT_FOUND, NOT_EXECUTABLE = 127, 126
"""Exit codes of a command that can't be started, as in a shell."""


@click.command("ping", cls=TakesCommand)
@click.argument("target", metavar="JOB|TOKEN|URL")
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@project_option
@click.option("--start", "event", flag_value="start", help="The job has started.")
@click.option("--fail", "event", flag_value="fail", help="The job has failed.")
@click.option("--log", "event", flag_value="log", help="Send output of the job from stdin.")
def ping(target: str, command: tuple[str, ...], project: str | None, event: str | None) -> int:
    """Report that a job which runs elsewhere has succeeded, or run it and report the result.

    Example: everbell ping backup -- /usr/local/bin/backup --all
    """
    if command:
        if event:
            raise UsageError(f"--{event} and a command can't be combined")
        return _run(target, project, command)
    url = _url(target, project)
    text = b""
    while event == "log" and (more := sys.stdin.buffer.read(MAX_TEXT)):
        text = (text + more)[-MAX_TEXT:]
    if error := _send(f"{url}/{event}" if event else url, text):
        raise error
    return EXIT_OK


def _url(target: str, project: str | None) -> str:
    """Return the ping URL of a job. Raises UsageError, NotFoundError."""
    if "://" in target:
        with contextlib.suppress(ValueError):
            parts = urlsplit(target)
            if parts.scheme in {"http", "https"} and parts.hostname and parts.port != 0:
                return target.rstrip("/")
        hint = "`everbell job get NAME` shows it"
        raise UsageError(f"`{target}` is not a valid ping URL", hint=hint)
    if TOKEN.fullmatch(target):
        server = state().server or os.environ.get("EVERBELL_SERVER") or "127.0.0.1:9091"
        return f"{server if '://' in server else f'http://{server}'}/ping/{target}"
    found = get_job(connect(state(), reads=True), target, project)
    if "ping_url" not in found:
        hint = f"`everbell job edit {target} --external` changes that"
        raise UsageError(f"job `{target}` does not run elsewhere", hint=hint)
    return str(found["ping_url"])


def _send(
    url: str, text: bytes = b"", pauses_s: tuple[float, ...] | None = None
) -> ClientError | None:
    """Send a ping, again after each pause until it arrives; return the last error."""
    from everbell.client import wire
    from everbell.client.errors import AnswerLost, Unreachable, api_error
    from everbell.client.sync.transport import Transport

    transport = Transport(TIMEOUT_S, None)
    request = wire.Request("ping", "POST", url, {}, text, repeatable=True)
    error: ClientError | None = None
    for pause_s in (*(PAUSES_S if pauses_s is None else pauses_s), None):
        try:
            reply = transport.send(request)
        except (Unreachable, AnswerLost) as lost:
            error = lost
        else:
            transport.close()
            if reply.status < 300:
                return None
            error = api_error(reply.status, reply.body)
            if reply.status not in wire.RETRY_CODES:
                return error
        if pause_s is not None:
            transport.sleep(pause_s)
    return error


def _run(target: str, project: str | None, command: tuple[str, ...]) -> int:
    """Run the command, report its start and its end, and return its exit code."""
    from everbell.client.errors import ClientError

    try:
        url = _url(target, project)
    except (EverbellError, ClientError) as problem:
        say(f"the command runs, but can't be reported: {problem}")
        return _execute(command)[0]
    rid = f"?rid={secrets.token_hex(8)}"
    # The command doesn't wait for the server. If the start is lost, the end still counts.
    starting = Thread(target=_send, args=(f"{url}/start{rid}", b"", ()), daemon=True)
    starting.start()
    code, text = _execute(command)
    starting.join()
    if error := _send(f"{url}/{code}{rid}", text):
        say(f"could not report exit code {code}: {error}")
    return code


def _execute(command: tuple[str, ...]) -> tuple[int, bytes]:
    """Run a command and pass its output on; return its exit code and the end of its output."""
    try:
        process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    except OSError as error:
        message = f"{command[0]}: {error.strerror}"
        say(message)
        code = NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_EXECUTABLE
        return code, message.encode()
    signal.signal(signal.SIGINT, lambda *_: None)  # a terminal sends it to the command, too
    signal.signal(signal.SIGTERM, lambda number, _: process.send_signal(number))
    end = bytearray()

    def copy(source: IO[bytes], target: IO[bytes]) -> None:
        while data := os.read(source.fileno(), MAX_TEXT):
            end.extend(data)
            del end[:-MAX_TEXT]
            with contextlib.suppress(OSError):  # the command would block if reading stopped
                target.write(data)
                target.flush()
        source.close()

    assert process.stdout is not None
    assert process.stderr is not None
    pairs = ((process.stdout, sys.stdout.buffer), (process.stderr, sys.stderr.buffer))
    copying = [Thread(target=copy, args=pair) for pair in pairs]
    for one in copying:
        one.start()
    for one in copying:
        one.join()
    code = process.wait()
    return code if code >= 0 else 128 - code, bytes(end)
