"""The report: each job's runs in a period, beside the period before."""

from datetime import datetime

import msgspec
from starlette.responses import Response

from everbell.domain.errors import UserError
from everbell.domain.ledger.sums import ORDERS
from everbell.domain.times import US
from everbell.ports.store import RunFilter
from everbell.shapes.report_table import FIGURES, report_table
from everbell.usecases.ledger import report
from everbell.usecases.ledger.totals import PERIODS_S
from everbell.web.shared.render import page
from everbell.web.shared.visit import Route, Visit

SHOWN = 200


@Route("GET", "report")
async def show_report(visit: Visit) -> Response:
    """Show the jobs with the highest figures."""
    order = visit.choice("order", ORDERS, "cpu")
    period = visit.choice("period", PERIODS_S, "week")
    compared = None
    times = []
    try:
        now_us = visit.times.now_us
        to_us = min(visit.period_end() or now_us, now_us)
        from_us = visit.instant("from", past=True) or to_us - PERIODS_S[period] * US
        where = RunFilter(from_us=from_us, to_us=to_us, future=None)
        compared = await report.compare(visit.services, visit.actor, where, order, SHOWN)
        times = [compared.before_start, compared.start, compared.end]
    except UserError as error:
        visit.refuse(error)
    return await page(
        visit,
        "report.html",
        report=compared,
        times_us=[int(datetime.fromisoformat(time).timestamp() * US) for time in times],
        order=order,
        period=period,
        periods=PERIODS_S,
        figures=FIGURES,
        table=report_table(msgspec.to_builtins(compared.jobs) if compared else ()),
    )
