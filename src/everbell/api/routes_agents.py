"""Adding, listing and removing agents."""

from starlette.responses import Response

from everbell.api.call import Call, Endpoint, Param, answer, no_content
from everbell.api.paging import PAGED, Paging
from everbell.domain.agents.agents import agent_of
from everbell.shapes.agents import AgentIn, AgentOut
from everbell.shapes.times import iso
from everbell.usecases import agents


def _shown(status: agents.AgentStatus, token: str | None = None) -> AgentOut:
    credential = status.credential
    session = status.session
    is_online = session is not None and status.state in {"up", "draining"}
    return AgentOut(
        name=credential.name,
        state=status.state,
        labels=agent_of(credential).labels,
        project_id=credential.project_id,
        created_at=iso(credential.created_us),
        expires_at=iso(credential.expires_us),
        seen_at=iso(session.heartbeat_us) if session else None,
        address=session.address if session else "",
        version=session.version if session else "",
        running=session.running if session and is_online else 0,
        workers=session.workers if session else 0,
        token=token,
        container_jobs=agent_of(credential).container_jobs,
    )


@Endpoint(
    "POST /agents",
    "agents_add",
    "admin",
    body=AgentIn,
    answer=AgentOut,
    status=201,
    errors=(404, 409),
)
async def add_agent(call: Call) -> Response:
    """Add an agent, and return the token with which it joins."""
    body = await call.body(AgentIn)
    added, token = await agents.add(
        call.services,
        call.actor,
        body.name,
        body.labels,
        body.project,
        container_jobs=body.container_jobs,
    )
    return answer(_shown(added, token.text), 201)


@Endpoint("GET /agents", "agents_list", "read", query=PAGED, answer=AgentOut, many=True)
async def list_agents(call: Call) -> Response:
    """List agents by name."""
    statuses = await agents.list_all(call.services, call.actor)
    return await Paging(call, str).answer_part(
        statuses, lambda status: (status.credential.name,), _shown
    )


@Endpoint("DELETE /agents/{id}", "agents_remove", "admin", key=Param("id", "Name of the agent."))
async def remove_agent(call: Call) -> Response:
    """Remove an agent. It stops its commands and exits."""
    await agents.remove(call.services, call.actor, call.key)
    return no_content()
