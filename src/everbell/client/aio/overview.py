"""All jobs at once: status, checks, sums, the ledger, coming slots, and changes."""

from collections.abc import AsyncGenerator, Collection, Sequence
from contextlib import aclosing
from datetime import datetime

from everbell.client.aio.core import AsyncGroup, AsyncPages, read
from everbell.client.aio.jobs import ProjectRef
from everbell.client.records import (
    Changed,
    Diagnosis,
    LedgerRow,
    NextRuns,
    Outlook,
    Report,
    Setting,
    Status,
    Totals,
)
from everbell.client.wire import Ask, decode_event


class AsyncOverview(AsyncGroup):
    """``client.overview``."""

    async def status(self) -> Status:
        """Return nodes, holds, active runs, and the jobs that need attention."""
        return await self._core.data(Ask("status_get"), Status)

    async def doctor(self) -> Sequence[Diagnosis]:
        """Check the database and the nodes; needs the scope ``admin``."""
        return await self._core.data(Ask("doctor"), tuple[Diagnosis, ...])

    async def settings(self) -> Sequence[Setting]:
        """Return the settings of the node that answers; needs the scope ``admin``."""
        return await self._core.data(Ask("settings_list"), tuple[Setting, ...])

    async def totals(self, period: str | None = None) -> Totals:
        """Sum up the slots of the last ``hour``, ``day`` (the default), ``week`` or ``month``."""
        return await self._core.data(Ask("totals", query={"period": period}), Totals)

    async def report(
        self,
        *,
        project: ProjectRef | None = None,
        start: datetime | str | None = None,
        end: datetime | str | None = None,
        order: str | None = None,
        top: int | None = None,
    ) -> Report:
        """Compare each job's runs in a period (default: the last week) with the period before."""
        query = {"project": project, "from": start, "to": end, "order": order, "top": top}
        return await self._core.data(Ask("report", query=query), Report)

    def ledger(
        self,
        *,
        jobs: Collection[int] | None = None,
        project: ProjectRef | None = None,
        start: datetime | str | None = None,
        end: datetime | str | None = None,
        step: int | None = None,
        limit: int | None = None,
        offset: int | None = None,
        cursor: str | None = None,
    ) -> AsyncPages[LedgerRow]:
        """List the slots of each job (default: of the last day), merged by ``step`` seconds."""
        query = {"jobs": jobs, "project": project, "from": start, "to": end, "step": step}
        ask = Ask("ledger", query={**query, "limit": limit, "offset": offset, "cursor": cursor})
        return AsyncPages(self._core, ask, LedgerRow)

    async def slots(
        self,
        *,
        start: datetime | str | None = None,
        end: datetime | str | None = None,
        step: int | None = None,
    ) -> Outlook:
        """Count the planned slots of all jobs (default: of the next day) by ``step`` seconds."""
        ask = Ask("slots", query={"from": start, "to": end, "step": step})
        return await self._core.data(ask, Outlook)

    async def next_runs(
        self,
        *,
        job: int | str | None = None,
        project: ProjectRef | None = None,
        start: datetime | str | None = None,
        end: datetime | str | None = None,
        n: int | None = None,
        retries: bool | None = None,
    ) -> NextRuns:
        """List the first ``n`` slots and future runs of a period (default: the next day).

        With ``retries``, the list also has the automatic retries that wait.
        """
        query = {"job": job, "project": project, "from": start, "to": end, "n": n}
        query["retries"] = retries
        return await self._core.data(Ask("next_runs", query=query), NextRuns)

    async def events(self, *, limit: int | None = None) -> AsyncGenerator[Changed]:
        """Yield what has changed, until the stream ends. Raises ClientError.

        After an error, call it again: the first event says that anything may have changed.
        """
        async with aclosing(self._core.stream(Ask("events", query={"limit": limit}))) as events:
            async for event in events:
                if event.name == "error":
                    read(event)
                yield decode_event(event, Changed)
