"""What ping URLs and start URLs have in common."""

from starlette.requests import Request

from everbell.api.call import Call, Endpoint
from everbell.domain.errors import NotFoundError
from everbell.domain.job import Job
from everbell.serving.auth import address_of
from everbell.usecases.urls import job_urls


class JobEndpoint(Endpoint):
    """An address of one job, for programs that know nothing about Everbell."""

    def check_query(self, request: Request) -> None:
        """Accept any parameters: other monitors have their own, and callers add some for caches."""


async def find_job(call: Call, purpose: job_urls.Purpose) -> Job:
    """Return the job of the token. Wrong tokens are limited like failed logins."""
    refusals = call.request.app.state.refusals
    now_s = call.services.clock.monotonic()
    async with refusals.login(address_of(call.request), now_s, NotFoundError):
        return await job_urls.find_job(call.services, call.key, purpose)
