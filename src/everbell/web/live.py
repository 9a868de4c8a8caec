"""Keeps open pages current without a reload. ``static/live.js`` is the browser's side.

Each tab listens to one stream of server-sent events. When an event says that something has changed,
the tab *refreshes*: it requests its page again, and updates it in place. Fifty tabs that show the
same page get the event together, so we render that page once for all of them.

On a run's page, the stream first carries the run's output.
"""

import asyncio
import re
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing

from starlette.responses import Response, StreamingResponse

from everbell.domain.errors import EverbellError
from everbell.domain.run import Run
from everbell.domain.runs.states import FINAL
from everbell.serving import ENDLESS, OWN_SERVER
from everbell.serving.events import event
from everbell.usecases.context import Services
from everbell.usecases.jobs.changes import EVERY_S, Changes
from everbell.usecases.runs import runs
from everbell.usecases.runs.output_lines import Splitter, chunks
from everbell.web.rights import sign_in
from everbell.web.shared import log
from everbell.web.shared.render import part
from everbell.web.shared.visit import Handler, Route, Visit

POLL_S = 0.5  # between reads of a followed run and its output
RECHECK_S = 5.0
"""Interval for checking that the session of a followed output hasn't ended."""
MOUNTED_STREAM_S = 5.0
"""How long a stream lasts if the dashboard is mounted in another application's web server.

Such a server can't stop while a stream is open, and Docker kills a container after ten seconds. But
a much shorter time would be wasteful, because each new stream costs the tab one refresh.
"""
NAMED_JOBS = 200
"""If more jobs have changed, an event says that anything may have."""
PAUSES = 25
"""A tab waits this many times as long as its page took to render before it asks again."""
_POSITION = re.compile(r"([0-9]{1,7})-([0-9]{1,18})")  # an event's id: attempt, byte offset


class Feed:
    """The changes that the tabs of one node follow."""

    def __init__(self, services: Services) -> None:
        self._changes = Changes(services)
        # The pages that tabs share, and the period for which they are valid.
        self._pages: dict[object, asyncio.Task[Response]] = {}
        self._round: object = None
        self.route = Route("GET", "events")(self._events)

    async def refreshed(self, visit: Visit, handler: Handler) -> Response:
        """Return a page for a refresh. Tabs with the same URL, zone and rights can share one.

        The page has no account menu and no CSRF tokens or id, which differ by tab. The tab keeps
        its own.
        """
        clock = visit.services.clock
        actor = visit.actor
        visit.csrf = ""
        visit.page_id = ""
        # The other value is "now": the tab needs a fresh page, as when it becomes visible again.
        if visit.request.headers["x-everbell-refresh"] != "shared":
            return await handler(visit)

        async def render() -> Response:
            began_s = clock.monotonic()
            response = await handler(visit)
            response.headers["x-everbell-pause"] = f"{PAUSES * (clock.monotonic() - began_s):.2f}"
            return response

        # Forget the shared pages at each report of changes, and at least every EVERY_S seconds.
        current_round = (self._changes.number, clock.monotonic() // EVERY_S)
        if current_round != self._round:
            self._round = current_round
            self._pages = {}

        key = (visit.here, visit.zone, actor.project_id, actor.scopes)
        if key not in self._pages:
            self._pages[key] = asyncio.ensure_future(render())
        # Shielded, so that one cancelled request doesn't cancel the rendering for the other tabs.
        shared = await asyncio.shield(self._pages[key])
        return Response(shared.body, shared.status_code, dict(shared.headers))

    async def _events(self, visit: Visit) -> Response:
        """Send what changes; with ``run``, its output first, until it ends."""
        run_id = visit.text("run")
        run = await runs.get(visit.services, visit.actor, run_id) if run_id else None

        # Count the stream against the caller's limit until the response ends, which closes `held`.
        # ENDLESS makes our own server close the connection at shutdown instead of waiting for it.
        visit.held.enter_context(visit.share.following())
        visit.request.scope[ENDLESS] = True
        stream = await visit.held.enter_async_context(aclosing(self._stream(visit, run)))
        if OWN_SERVER not in visit.request.scope:
            # Another application's server doesn't know ENDLESS, so the stream must end by itself.
            stream = await visit.held.enter_async_context(aclosing(_finite(stream)))
            # A change between the tab's last stream and this one was never reported. The tab is
            # about to refresh for that reason, so it must not get a page that was rendered earlier.
            self._pages = {}
        headers = {"x-accel-buffering": "no"}
        return StreamingResponse(stream, media_type="text/event-stream", headers=headers)

    async def _stream(self, visit: Visit, run: Run | None) -> AsyncGenerator[bytes]:
        """Yield the output of ``run``, if any, and then a ``changed`` event for each report."""
        yield b"retry: 2000\n\n"
        try:
            if run is not None:
                async for sent in _output(visit, run):
                    yield sent
            checked_s = visit.services.clock.monotonic()
            async with aclosing(self._changes.follow(visit.actor)) as changes:
                async for change in changes:
                    checked_s = await _recheck(visit, checked_s)
                    # Without a list of job ids, the event makes every page refresh.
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
    """Check the session if that is due; return the time of the last check. Raises UserError."""
    now_s = visit.services.clock.monotonic()
    if now_s - checked_s < RECHECK_S:
        return checked_s
    actor, _ = await sign_in.identify(visit)
    actor.require("read")
    return now_s


async def _output(visit: Visit, run: Run) -> AsyncIterator[bytes]:
    """Yield ``lines`` events until the run has ended, and ``now`` when its page should refresh.

    The last line may still lack its newline, as a progress bar does. This *open* line is sent again
    each time it grows. An event's id is the attempt and the offset of the first line that wasn't
    sent complete, such as ``1-4096``. A browser that reconnects with that id therefore misses
    nothing.
    """
    services = visit.services
    splitter = Splitter()
    position = _POSITION.fullmatch(visit.request.headers.get("last-event-id") or visit.text("at"))
    attempt = int(position[1]) if position else run.attempt
    offset = int(position[2]) if position else 0
    shown = None  # the `state` at the last `now` event
    checked_s = services.clock.monotonic()
    while True:
        # Read the state before the output, so that the output of an ended run is complete.
        run = await runs.get(services, visit.actor, run.id)
        unsent_line = None
        async for chunk in chunks(services, run, attempt, offset):
            offset = chunk.offset + len(chunk.data)
            lines = splitter.feed(chunk)
            open_line = splitter.open
            # If the chunk ends a line, the open line goes out with the last batch below.
            unsent_line = None if lines else open_line
            for start in range(0, len(lines), log.LINES):
                # `resume` is where a new stream would continue after this batch.
                end = start + log.LINES
                if end < len(lines):
                    batch = log.shown(lines[start:end])
                    resume = lines[end].offset
                else:
                    batch = log.shown(lines[start:], open_line)
                    resume = open_line.offset if open_line else offset
                html = part(visit, "lines.html", lines=batch)
                yield event("lines", html, f"{attempt}-{resume}")

        # Chunks that only extended the open line weren't sent. Send just its latest state, or each
        # new stream would replay every step of a progress bar.
        if unsent_line is not None:
            html = part(visit, "lines.html", lines=log.shown([], unsent_line))
            yield event("lines", html, f"{attempt}-{unsent_line.offset}")

        # Switch to a retry's output only once it has started or the run has ended. During the delay
        # before it, the output of the failed attempt is still of use.
        if run.attempt > attempt and (run.started_us is not None or run.state in FINAL):
            attempt = run.attempt
            offset = 0
            splitter = Splitter()
            yield event("attempt", attempt, f"{attempt}-0")
            continue

        # Ask for a refresh when the run changes. `checked_s` changes every RECHECK_S, so the page
        # of a long run also refreshes at that interval.
        checked_s = await _recheck(visit, checked_s)
        state = (run.state, run.attempt, run.cancel_requested, checked_s)
        if state != shown:
            shown = state
            yield event("now", None)
        if run.state in FINAL:
            return
        await services.clock.sleep(POLL_S)
