"""Keeps open pages current: one event stream per tab, and one rendering for all equal tabs."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing

from starlette.responses import Response, StreamingResponse

from everbell.domain.errors import EverbellError
from everbell.domain.run import FINAL, Run
from everbell.serving import ENDLESS, OWN_SERVER
from everbell.serving.events import event
from everbell.usecases.context import Services
from everbell.usecases.jobs.changes import EVERY_S, Changes
from everbell.usecases.runs import runs
from everbell.usecases.runs.output_lines import Splitter, chunks
from everbell.web import log
from everbell.web.render import part
from everbell.web.rights import sign_in
from everbell.web.visit import Handler, Route, Visit

POLL_S = 0.5
RECHECK_S = 5.0
"""Interval for checking that the session of a followed output hasn't ended."""
MOUNTED_STREAM_S = 5.0
"""How long a stream lasts in an application's server, which can't stop while one is open.

Docker kills a container after ten seconds, and each new stream costs the tab one refresh.
"""
NAMED_JOBS = 200
"""If more jobs have changed, an event says that anything may have."""
PAUSES = 25
"""A tab waits this many times as long as its page took to render before it asks again."""
_POSITION = re.compile(r"([0-9]{1,7})-([0-9]{1,18})")


class Feed:
    """The changes that the tabs of one node follow."""

    def __init__(self, services: Services) -> None:
        self._changes = Changes(services)
        self._pages: dict[object, asyncio.Task[Response]] = {}
        self._round: object = None
        self.route = Route("GET", "events")(self._events)

    async def refreshed(self, visit: Visit, handler: Handler) -> Response:
        """Return a page for a tab that updates itself; equal tabs get the same until a change.

        It has no account menu and no CSRF tokens, which differ by session. The tab keeps its own.
        """
        clock = visit.services.clock
        actor = visit.actor
        visit.csrf = ""
        if visit.request.headers["x-everbell-refresh"] != "shared":
            return await handler(visit)

        async def render() -> Response:
            began_s = clock.monotonic()
            response = await handler(visit)
            response.headers["x-everbell-pause"] = f"{PAUSES * (clock.monotonic() - began_s):.2f}"
            return response

        current_round = (self._changes.number, clock.monotonic() // EVERY_S)
        if current_round != self._round:
            self._round = current_round
            self._pages = {}
        key = (visit.here, visit.zone, actor.project_id, actor.scopes)
        if key not in self._pages:
            self._pages[key] = asyncio.ensure_future(render())
        shared = await asyncio.shield(self._pages[key])
        return Response(shared.body, shared.status_code, dict(shared.headers))

    async def _events(self, visit: Visit) -> Response:
        """Send what changes; with ``run``, its output first, until it ends."""
        run_id = visit.text("run")
        run = await runs.get(visit.services, visit.actor, run_id) if run_id else None
        visit.held.enter_context(visit.share.following())
        visit.request.scope[ENDLESS] = True
        stream = await visit.held.enter_async_context(aclosing(self._stream(visit, run)))
        if OWN_SERVER not in visit.request.scope:
            stream = await visit.held.enter_async_context(aclosing(_finite(stream)))
            # The tab refreshes next. A page from before may lack a change that no stream reported.
            self._pages = {}
        headers = {"x-accel-buffering": "no"}
        return StreamingResponse(stream, media_type="text/event-stream", headers=headers)

    async def _stream(self, visit: Visit, run: Run | None) -> AsyncGenerator[bytes]:
        yield b"retry: 2000\n\n"
        try:
            if run is not None:
                async for sent in _output(visit, run):
                    yield sent
            checked_s = visit.services.clock.monotonic()
            async with aclosing(self._changes.follow(visit.actor)) as changes:
                async for change in changes:
                    checked_s = await _recheck(visit, checked_s)
                    is_wide = change.others or not change.jobs or len(change.jobs) > NAMED_JOBS
                    yield event("changed", None if is_wide else change.jobs)
        except EverbellError:
            return  # the browser connects again, and gets the status of the problem then


async def _finite(stream: AsyncIterator[bytes]) -> AsyncGenerator[bytes]:
    """Yield whole events for ``MOUNTED_STREAM_S``, and then ask the page to reconnect."""
    end_s = asyncio.get_running_loop().time() + MOUNTED_STREAM_S
    while True:
        try:
            async with asyncio.timeout_at(end_s):
                sent = await anext(stream)
        except StopAsyncIteration:
            return
        except TimeoutError:
            yield event("reconnect", None)
            return
        yield sent


async def _recheck(visit: Visit, checked_s: float) -> float:
    """Return when the session was last found valid. Raises UserError."""
    now_s = visit.services.clock.monotonic()
    if now_s - checked_s < RECHECK_S:
        return checked_s
    actor, _ = await sign_in.identify(visit)
    actor.require("read")
    return now_s


async def _output(visit: Visit, run: Run) -> AsyncIterator[bytes]:
    """Yield ``lines`` events until the run has ended, and ``now`` when its page has changed.

    An event's id is the attempt and the offset of the first line that hasn't ended. That line is
    sent again each time it grows, so a stream resumes at an id without a gap.
    """
    services = visit.services
    splitter = Splitter()
    position = _POSITION.fullmatch(visit.request.headers.get("last-event-id") or visit.text("at"))
    attempt = int(position[1]) if position else run.attempt
    offset = int(position[2]) if position else 0
    shown = None
    checked_s = services.clock.monotonic()
    while True:
        # Read the state before the output, so that the output of an ended run is complete.
        run = await runs.get(services, visit.actor, run.id)
        unsent_line = None
        async for chunk in chunks(services, run, attempt, offset):
            offset = chunk.offset + len(chunk.data)
            lines = splitter.feed(chunk)
            open_line = splitter.open
            unsent_line = None if lines else open_line
            for start in range(0, len(lines), log.LINES):
                end = start + log.LINES
                if end < len(lines):
                    batch = log.shown(lines[start:end])
                    resume = lines[end].offset
                else:
                    batch = log.shown(lines[start:], open_line)
                    resume = open_line.offset if open_line else offset
                html = part(visit, "lines.html", lines=batch)
                yield event("lines", html, f"{attempt}-{resume}")
        # Only the latest state of the open line: each new stream would replay a progress bar.
        if unsent_line is not None:
            html = part(visit, "lines.html", lines=log.shown([], unsent_line))
            yield event("lines", html, f"{attempt}-{unsent_line.offset}")
        # The next attempt begins with a pause, in which the output of this one is still of use.
        if run.attempt > attempt and (run.started_us is not None or run.state in FINAL):
            attempt = run.attempt
            offset = 0
            splitter = Splitter()
            yield event("attempt", attempt, f"{attempt}-0")
            continue
        checked_s = await _recheck(visit, checked_s)
        state = (run.state, run.attempt, run.cancel_requested, checked_s)
        if state != shown:
            shown = state
            yield event("now", None)
        if run.state in FINAL:
            return
        await services.clock.sleep(POLL_S)
