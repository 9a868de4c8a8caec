"""Routes for the private hosts of a project."""

from starlette.responses import Response

from everbell.api.call import Call, Endpoint, answer
from everbell.shapes.records import HostsIn, HostsOut
from everbell.usecases.projects import private_hosts, projects


@Endpoint("GET /projects/{id}/hosts", "projects_hosts", "admin", answer=HostsOut)
async def get_hosts(call: Call) -> Response:
    """Show the private hosts that a project's own keys may call."""
    hosts = await private_hosts.list_all(call.services, call.actor, call.key)
    return answer(HostsOut(hosts=tuple(hosts)))


@Endpoint(
    "PATCH /projects/{id}/hosts", "projects_change_hosts", "admin", body=HostsIn, answer=HostsOut
)
async def change_hosts(call: Call) -> Response:
    """Allow or remove private hosts of a project, and show them all."""
    project = await projects.find(call.services, call.actor, call.key)
    body = await call.body(HostsIn)
    hosts = await private_hosts.change(
        call.services, call.actor, project.id, allow=body.allow, remove=body.remove
    )
    return answer(HostsOut(hosts=tuple(hosts)))
