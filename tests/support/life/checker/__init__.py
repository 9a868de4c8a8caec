"""Judges the record of a life by the manual. It imports nothing of Everbell."""

from support.life.checker import delivery, health, history, occurrences, rights, work
from support.life.checker.record import Record, Violation


def check(record: Record) -> list[Violation]:
    """Return the broken promises, the earliest first."""
    found = [*record.errors, *history.check(record), *rights.check(record), *work.check(record)]
    found += delivery.check(record)
    for job in record.jobs.values():
        account = occurrences.Account(record, job)
        found += [*account.check(), *health.Health(record, job, account.due).check()]
    return sorted(found)
