"""Each problem reaches each working address of an alert, once, however the alert is edited.

A life has two alerts with the same events. The one that never changes shows which problems there
were; ``health`` judges it. The addresses of the other one must receive the same problems.
"""

from collections import Counter
from collections.abc import Iterator
from datetime import datetime, time, timedelta
from zoneinfo import ZoneInfo

from support.life.checker.record import (
    NEVER,
    Body,
    Job,
    Notice,
    Record,
    Violation,
    covers,
    shown,
    touches,
)

STEADY_URL = "https://ops.example/alerts"
EDITED_ALERT = "pager"
APART_S = 130
"""The two alerts may learn of a problem in different periodic checks."""
ORDER_S = 1300
"""A message that has waited for an earlier one is tried again within ten minutes; allow two."""


def check(record: Record) -> Iterator[Violation]:
    for alert in record.jobs.values():
        if alert.body["name"] == EDITED_ALERT:
            for address in record.addresses:
                yield from _check_arrivals(record, alert, address)
                yield from _check_repeats(record, alert, address)


def _notices(record: Record, address: str) -> list[Notice]:
    return [notice for notice in record.notices if notice.address == address]


def _check_arrivals(record: Record, alert: Job, address: str) -> Iterator[Violation]:
    sending = record.working(lambda process: not process.is_agent)
    gaps = [(gap.begin, gap.end) for gap in record.gaps if gap.address == address]
    unmatched = _notices(record, address)
    for problem in _notices(record, STEADY_URL):
        begin = problem.at - APART_S
        # After an outage, the time of a message doesn't show when its problem began.
        if not problem.job or not covers(sending, begin, problem.at):
            continue
        held_until = _held_until(alert, problem.at + APART_S)
        ends = (max(held_until, up) + ORDER_S for up, _ in sending)
        deadline = min((end for end in ends if covers(sending, end - ORDER_S, end)), default=NEVER)
        if deadline > record.end or touches(gaps, begin, deadline):
            continue
        in_time = [notice for notice in unmatched if begin <= notice.at <= deadline]
        named = [
            notice for notice in in_time if (notice.job, notice.kind) == (problem.job, problem.kind)
        ]
        counted = [notice for notice in in_time if not notice.job]
        if named or counted:
            unmatched.remove((named or counted)[0])
        else:
            detail = f"{address} lacks `{problem.job}` {problem.kind} of {shown(problem.at)}"
            yield alert.broken(deadline, "problem didn't reach an address", detail)


def _check_repeats(record: Record, alert: Job, address: str) -> Iterator[Violation]:
    problems = Counter(notice.job for notice in _notices(record, STEADY_URL))
    # A problem that is repeated for another address has the job's new name.
    renamed = set()
    for job in record.jobs.values():
        names = {version.body["name"] for version in job.versions}
        if len(names) > 1:
            renamed |= names
    received: Counter[str] = Counter()
    for notice in _notices(record, address):
        if not notice.job or notice.job in renamed or notice.at > record.end - APART_S:
            continue
        received[notice.job] += 1
        if received[notice.job] > problems[notice.job] + problems[""]:
            detail = f"{address} got `{notice.job}` {notice.kind} again"
            yield alert.broken(notice.at, "problem reached an address twice", detail)


def _held_until(alert: Job, at: float) -> float:
    """Return until when the alert may hold back a problem, or a message that must precede it."""
    latest = at
    for begin, end, body in alert.periods():
        if begin <= at:
            last_event = min(at, end + APART_S)
            # The manual: one message at once and one summary, with a third of them in reserve.
            period_s = 3 * 3600 / body["action"]["per_hour"]
            latest = max(latest, _after_quiet_hours(body, last_event + period_s, period_s))
    return latest


def _after_quiet_hours(body: Body, at: float, period_s: float) -> float:
    """Return the end of the quiet hours that touch the period before a time, or else that time."""
    if not body["action"]["quiet"]:
        return at
    zone = ZoneInfo(body["timezone"])
    first, last = map(time.fromisoformat, body["action"]["quiet"].split("-"))
    today = datetime.fromtimestamp(at, zone).date()
    for day in (today, today - timedelta(days=1)):
        last_day = day if first < last else day + timedelta(days=1)
        begin = datetime.combine(day, first, zone).timestamp()
        end = datetime.combine(last_day, last, zone).timestamp()
        if touches([(begin, end)], at - period_s, at):
            return max(at, end)
    return at
