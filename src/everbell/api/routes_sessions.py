"""Sessions of the dashboard, and links that start one."""

from starlette.responses import Response

from everbell.api.call import Call, Endpoint, answer, no_content
from everbell.api.paging import PAGED, Paging
from everbell.domain.times import US
from everbell.shapes.forms import show
from everbell.shapes.sessions import SessionOut, SignInLinkOut
from everbell.shapes.times import iso
from everbell.usecases.rights import sessions


@Endpoint("POST /sign-in-links", "sessions_link", "read", answer=SignInLinkOut, status=201)
async def create_link(call: Call) -> Response:
    """Create a link that signs in to the dashboard once, with the caller's rights."""
    services = call.services
    expires_us = services.clock.now_us() + sessions.LINK_S * US
    path = sessions.link_url("", await sessions.create_link(services, call.actor))
    url = services.settings.server.url + path
    return answer(SignInLinkOut(url=url, path=path, expires_at=iso(expires_us)), 201)


@Endpoint("GET /sessions", "sessions_list", "admin", query=PAGED, answer=SessionOut, many=True)
async def list_sessions(call: Call) -> Response:
    """List the sessions of the dashboard and unused links, newest first."""
    return await Paging(call, int).answer_part(
        await sessions.list_all(call.services, call.actor),
        lambda session: (-session.id,),
        lambda session: show(SessionOut, session, method=sessions.method_of(session)),
    )


@Endpoint("DELETE /sessions/{id}", "sessions_revoke", "admin")
async def revoke_session(call: Call) -> Response:
    """End a session, or invalidate a link.

    The header `x-everbell-note` names the API keys from that person that still work.
    """
    await sessions.revoke(call.services, call.actor, call.key)
    return no_content(call.warnings)
