"""The orders in which jobs are listed. Pure."""

from typing import Literal

from everbell.domain.job import Job

SortKey = tuple[int | str, ...]
"""The values by which a list is sorted, of one item. No two items have the same."""
NO_SLOT = 1 << 62
"""Sorts a job without a next slot after all others."""
JobOrder = Literal["id", "name", "next", "attention"]
KEY_TYPES: dict[JobOrder, tuple[type, ...]] = {
    "id": (int,),
    "name": (str, int),
    "next": (int, int),
    "attention": (int, int, str, int),
}
"""The types in a ``sort_key``."""


def sort_key(job: Job, order: JobOrder) -> SortKey:
    """Return the place of a job in an order."""
    name = job.name.casefold()
    first: dict[JobOrder, SortKey] = {
        "id": (),
        "name": (name,),
        "next": (NO_SLOT if job.next_slot_us is None else job.next_slot_us,),
        "attention": (int(not (job.parked or job.quarantined)), -job.failures, name),
    }
    return (*first[order], job.id)
