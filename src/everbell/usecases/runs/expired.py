"""What can be said about a job whose runs are no longer in the history."""

from collections.abc import Sequence

from everbell.core.ledger import deleted_until_us
from everbell.domain.job import Job
from everbell.domain.times import DAY_US
from everbell.usecases.context import Services


async def known_days(services: Services, jobs: Sequence[Job]) -> dict[int, float]:
    """Return how many days the history covers, by the id of each job that is older than that.

    Such a job may have run, even if no run is known. Raises StoreError.
    """
    if not jobs:
        return {}
    now_us = services.clock.now_us()
    days = services.settings.engine.history_days
    start_us = now_us - int(days * DAY_US)
    deleted_us = await deleted_until_us(services.store)
    if deleted_us > start_us:  # the setting was raised
        start_us = deleted_us
        days = max(1, (now_us - deleted_us) // DAY_US)
    return {job.id: days for job in jobs if job.created_us < start_us}
