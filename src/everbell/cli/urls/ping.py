"""``everbell ping``: reports a job that runs outside of Everbell."""

import contextlib
import re
import sys
from threading import Thread
from urllib.parse import urlsplit
lazy from http.client import HTTPException
lazy from urllib import request

import click

from everbell.cli.base import project_option, state
from everbell.cli.connection import connect, get_job
from everbell.cli.messages import EXIT_OK, say
from everbell.cli.takes_command import TakesCommand
from everbell.cli.urls.ping_command import execute
from everbell.domain.errors import EverbellError, UsageError
from everbell.domain.messages import Do, Message
from everbell.domain.urls.pings import MAX_TEXT
from everbell.system import SystemEntropy
lazy from everbell.client import wire
lazy from everbell.client.attempts import Attempts, Failure
lazy from everbell.client.errors import AnswerLost, ApiError, ClientError, Unreachable, api_error
lazy from everbell.client.operations import Repeat
lazy from everbell.client.sync.transport import Transport
lazy from everbell.tls import https_context

TOKEN = re.compile(r"[0-9]+-[0-9a-f]{32}")
TIMEOUT_S = 10.0
PAUSES_S = (1.0, 2.0, 4.0, 8.0, 16.0)
"""Pauses between attempts to reach the server."""
LOCAL = frozenset({"localhost", "127.0.0.1", "::1"})
"""Hosts that are never called through a proxy."""


@click.command("ping", cls=TakesCommand, is_long_running=True)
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
    if event == "log":
        while chunk := sys.stdin.buffer.read(MAX_TEXT):
            text = (text + chunk)[-MAX_TEXT:]
    if error := _send(_with_event(url, event or ""), text):
        raise error
    return EXIT_OK


def _url(target: str, project: str | None) -> str:
    """Return the ping URL of a job. Raises UsageError, NotFoundError."""
    if "://" in target:
        with contextlib.suppress(ValueError):
            parts = urlsplit(target)
            if parts.scheme in {"http", "https"} and parts.hostname and parts.port != 0:
                return target
        hint = Message(t"`{Do('job get NAME')}` shows it")
        raise UsageError(f"`{target}` is not a valid ping URL", hint=hint)
    if TOKEN.fullmatch(target):
        server = state().server_url or wire.DEFAULT_URL
        server = server.rstrip("/").removesuffix(wire.PREFIX)
        if "://" not in server:
            server = f"http://{server}"
        return f"{server}/ping/{target}"
    job = get_job(connect(state(), reads=True), target, project)
    if "ping_url" not in job:
        hint = Message(t"`{Do(f'job edit {target} --external')}` changes that")
        raise UsageError(f"job `{target}` does not run elsewhere", hint=hint)
    return str(job["ping_url"])


def _with_event(url: str, event: str, rid: str = "") -> str:
    """Return a ping URL with an event in its path; ``rid`` replaces the one in its query.

    The ``rid`` is our id for one run, by which the server connects its start with its end.
    """
    parts = urlsplit(url)
    query = [pair for pair in parts.query.split("&") if pair]
    if rid:
        query = [pair for pair in query if not pair.startswith("rid=")]
        query.append(f"rid={rid}")
    path = f"{parts.path.rstrip('/')}/{event}".rstrip("/")
    return parts._replace(path=path, query="&".join(query), fragment="").geturl()


def _send_by_proxy(url: str, text: bytes) -> str | None:
    """Send a ping through the environment's proxy.

    Return None if it arrived, or else the problem, which is empty if there is no proxy for the URL.
    """
    parts = urlsplit(url)
    is_direct = parts.hostname in LOCAL or request.proxy_bypass(parts.netloc)
    if is_direct or parts.scheme not in request.getproxies():
        return ""
    opener = request.OpenerDirector()  # without redirects, which would turn the POST into a GET
    opener.add_handler(request.ProxyHandler())
    opener.add_handler(request.HTTPHandler())
    opener.add_handler(request.HTTPSHandler(context=https_context()))
    opener.add_handler(request.UnknownHandler())
    try:
        with opener.open(url, text, TIMEOUT_S) as reply:
            return None if reply.status < 300 else f"status {reply.status}"
    except (OSError, HTTPException) as error:
        return str(getattr(error, "reason", error))
    except ValueError:  # its message may have the password
        return "its address is not valid"


def _send(
    url: str, text: bytes = b"", pauses_s: tuple[float, ...] | None = None
) -> ClientError | None:
    """Send a ping, again after each pause until it arrives; return the last error."""
    transport = Transport(TIMEOUT_S, None)
    # A ping isn't one of the client's API operations, so the client has no rule for retrying it.
    # This loop sends it again after any lost response, because a missing ping raises a false
    # alarm. `attempts` only chooses the error.
    request = wire.Request("ping", "POST", url, {}, text, Repeat.NEVER)
    attempts = Attempts(request.repeat)
    error: ClientError | None = None
    failure: Failure
    if pauses_s is None:
        pauses_s = PAUSES_S
    for pause_s in (*pauses_s, None):  # no pause follows the last attempt
        # None = the ping has arrived. Otherwise, send it directly, because there is no proxy ("")
        # or because the proxy has failed (the reason).
        problem = _send_by_proxy(url, text)
        if problem is None:
            return None
        if problem and error is None:
            say(f"the ping through the proxy failed ({problem}); trying without it")
        try:
            reply = transport.send(request)
        except (Unreachable, AnswerLost) as connection_error:
            failure = connection_error
        else:
            transport.close()
            if reply.status < 300:
                return None
            failure = api_error(reply.status, reply.body)
        attempts.record(failure)
        error = attempts.final_error(failure)
        if isinstance(failure, ApiError) and failure.status not in wire.RETRY_CODES:
            return error
        if pause_s is not None:
            transport.sleep(pause_s)
    return error


def _run(target: str, project: str | None, command: tuple[str, ...]) -> int:
    """Run the command, report its start and its end, and return its exit code."""
    try:
        url = _url(target, project)
    except (EverbellError, ClientError) as problem:
        say(f"the command runs, but can't be reported: {problem}")
        code, _ = execute(command)
        return code
    rid = SystemEntropy().token_bytes(8).hex()
    # The command doesn't wait for the server. If the start is lost, the end still counts.
    starting = Thread(target=_send, args=(_with_event(url, "start", rid), b"", ()), daemon=True)
    starting.start()
    code, text = execute(command)
    starting.join()
    if error := _send(_with_event(url, str(code), rid), text):
        say(f"could not report exit code {code}: {error}")
    return code
