"""The proof behind the 0: the schedules, computed again and compared with the ledger."""

from __future__ import annotations

from starlette.responses import Response

from everbell.usecases.ledger import totals
from everbell.usecases.ledger.verify import VerifyRequest
from everbell.web.health.overview import PERIODS
from everbell.web.shared.render import page
from everbell.web.shared.visit import Route, Visit


@Route("GET", "account")
async def show_account(visit: Visit) -> Response:
    """Show the check of a period, or of the range ``from`` to ``to``."""
    services = visit.services
    actor = visit.actor
    period = visit.choice("period", PERIODS, "day")
    request = VerifyRequest(from_us=visit.instant("from", past=True), to_us=visit.period_end())
    if request == VerifyRequest():
        check = await totals.latest_check(services, actor, period)
    else:
        check = await services.recent.get(
            services.clock,
            ("check", actor.project_id, visit.zone, visit.here),
            lambda pause: totals.check(services, actor, request, pause),
        )
    visit.is_pending = check is None
    return await page(visit, "account.html", check=check, period=period, periods=PERIODS)
