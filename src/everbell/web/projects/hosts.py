"""The private hosts of a project: their list and forms."""

from starlette.responses import Response

from everbell.usecases.projects import private_hosts, projects
from everbell.web.shared.lists import wanted
from everbell.web.shared.render import page
from everbell.web.shared.sheets import Field, Sheet, ask
from everbell.web.shared.visit import Needs, Route, Visit

_CHANGE = Needs("change the private hosts of projects", "admin", all_projects=True)


@Route("GET", "projects/{id}/hosts", Needs("see the private hosts of projects", "admin"))
async def list_hosts(visit: Visit) -> Response:
    """List the private hosts that a project's own keys and people may call."""
    project = await projects.get(visit.services, visit.actor, visit.key)
    hosts = await private_hosts.list_all(visit.services, visit.actor, project.id)
    part = wanted(visit)
    shown = hosts[part.offset : part.offset + part.limit]
    return await page(
        visit, "hosts.html", project=project, hosts=shown, part=part, total=len(hosts)
    )


@Route("GET POST", "projects/{id}/hosts/allow", _CHANGE)
async def allow_host(visit: Visit) -> Response:
    """Allow a private host."""
    project = await projects.get(visit.services, visit.actor, visit.key)
    place = ("projects", project.id, "hosts")

    async def allow() -> Response:
        host = visit.text("allow")
        await private_hosts.change(visit.services, visit.actor, project.id, allow=[host])
        return visit.done("Allowed the host", *place)

    text = "Write a name and a port, such as app:8000. Without a port, all its ports are allowed."
    fields = [Field("allow", "Host", "code")]
    sheet = Sheet(f"Allow a host for {project.name}", text, "Allow", visit.url(*place), fields)
    return await ask(visit, sheet, allow)


@Route("GET POST", "projects/{id}/hosts/remove", _CHANGE)
async def remove_host(visit: Visit) -> Response:
    """Remove the ``host`` that the address names, after a confirmation."""
    project = await projects.get(visit.services, visit.actor, visit.key)
    place = ("projects", project.id, "hosts")
    host = visit.text("host")

    async def remove() -> Response:
        await private_hosts.change(visit.services, visit.actor, project.id, remove=[host])
        return visit.done(f"Removed {host}", *place)

    text = f"Jobs that the keys and people of {project.name} have pointed at this host will fail."
    return await ask(
        visit, Sheet(f"Remove {host:.300}?", text, "Remove", visit.url(*place)), remove
    )
