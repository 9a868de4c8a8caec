# Generated from everbell/client/aio by scripts/gen_client.py; change that instead.
"""All jobs at once: status, checks, sums, the ledger, coming slots, and changes."""

from collections.abc import Collection, Generator, Sequence
from contextlib import closing
from datetime import datetime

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
from everbell.client.sync.core import Group, Pages, read
from everbell.client.sync.jobs import ProjectRef
from everbell.client.wire import Ask, decode_event


class Overview(Group):
    """``client.overview``."""

    def status(self) -> Status:
        """Return nodes, holds, active runs, and the jobs that need attention."""
        return self._core.data(Ask("status_get"), Status)

    def doctor(self) -> Sequence[Diagnosis]:
        """Check the database and the nodes; needs the scope ``admin``."""
        return self._core.data(Ask("doctor"), tuple[Diagnosis, ...])

    def settings(self) -> Sequence[Setting]:
        """Return the settings of the node that answers; needs the scope ``admin``."""
        return self._core.data(Ask("settings_list"), tuple[Setting, ...])

    def totals(self, period: str | None = None) -> Totals:
        """Sum up the slots of the last ``hour``, ``day`` (the default), ``week`` or ``month``."""
        return self._core.data(Ask("totals", query={"period": period}), Totals)

    def report(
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
        return self._core.data(Ask("report", query=query), Report)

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
    ) -> Pages[LedgerRow]:
        """List the slots of each job (default: of the last day), merged by ``step`` seconds."""
        query = {"jobs": jobs, "project": project, "from": start, "to": end, "step": step}
        ask = Ask("ledger", query={**query, "limit": limit, "offset": offset, "cursor": cursor})
        return Pages(self._core, ask, LedgerRow)

    def slots(
        self,
        *,
        start: datetime | str | None = None,
        end: datetime | str | None = None,
        step: int | None = None,
    ) -> Outlook:
        """Count the planned slots of all jobs (default: of the next day) by ``step`` seconds."""
        ask = Ask("slots", query={"from": start, "to": end, "step": step})
        return self._core.data(ask, Outlook)

    def next_runs(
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
        return self._core.data(Ask("next_runs", query=query), NextRuns)

    def events(self, *, limit: int | None = None) -> Generator[Changed]:
        """Yield what has changed, until the stream ends. Raises ClientError.

        After an error, call it again: the first event says that anything may have changed.
        """
        with closing(self._core.stream(Ask("events", query={"limit": limit}))) as events:
            for event in events:
                if event.name == "error":
                    read(event)
                yield decode_event(event, Changed)
