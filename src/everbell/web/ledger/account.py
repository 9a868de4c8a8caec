"""The proof behind the 0: the schedules, computed again and compared with the ledger."""

from starlette.responses import Response

from everbell.domain.errors import UserError
from everbell.usecases.ledger import totals
from everbell.usecases.ledger.totals import CheckRange
from everbell.web.health.overview import PERIODS
from everbell.web.runs.job_choice import chosen_jobs, linked_job_name
from everbell.web.shared.render import page
from everbell.web.shared.visit import Route, Visit, invalid


@Route("GET", "account")
async def show_account(visit: Visit) -> Response:
    """Show the check of a period, or of the range ``from`` to ``to``, for all jobs or for one."""
    wanted = CheckRange(period=None)
    check = None
    try:
        wanted = await _wanted(visit)
        # A refresh only waits for the result, or an open tab would keep the node checking.
        check, visit.is_pending = await totals.current_check(
            visit.services, visit.actor, wanted, renews=not visit.is_refresh
        )
    except UserError as error:
        visit.refuse(error)
    return await page(
        visit,
        "account.html",
        check=check,
        wanted=wanted,
        periods=PERIODS,
        linked_job=await linked_job_name(visit),
    )


async def _wanted(visit: Visit) -> CheckRange:
    """Return what the address asks for. Raises UserError."""
    chosen = await chosen_jobs(visit)
    if len(chosen) > 1:
        raise invalid("name", f"{len(chosen)} jobs have that in their name", "type more of it")
    job_id = chosen[0].id if chosen else None
    from_us = visit.instant("from", past=True)
    to_us = visit.period_end()
    if from_us is not None or to_us is not None:
        typed = "\n".join((visit.zone, visit.text("from"), visit.text("to")))
        return CheckRange(None, job_id, from_us, to_us, typed)
    if chosen and not visit.text("period"):
        return CheckRange(None, job_id)  # the whole history, as `verify --job` checks
    return CheckRange(visit.choice("period", PERIODS, "day"), job_id)
