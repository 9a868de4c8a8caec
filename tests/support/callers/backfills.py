"""The backfill of one job, as the API requests it."""

from everbell.usecases.work import backfill_pipeline


async def backfill(services, actor, job, request):
    """Return the result of a request that includes no other job."""
    [filled] = await backfill_pipeline.run(services, actor, job, request)
    return filled
