"""Shared limits, with the runs that are active and those that wait."""

from starlette.responses import Response

from everbell.domain.errors import ConflictError
from everbell.domain.job import Job
from everbell.domain.run import Run
from everbell.domain.runs.run_rules import has_permit
from everbell.usecases.projects import limits
from everbell.web.shared.lists import project_field, project_of, show_list, wanted
from everbell.web.shared.sheets import Field, Sheet, ask, ask_for_edits
from everbell.web.shared.visit import Needs, Route, Visit, invalid


@Route("GET", "limits")
async def list_limits(visit: Visit) -> Response:
    """List limits with their runs."""
    listed_limits, total = await limits.list_all(visit.services, visit.actor, wanted(visit))
    runs: dict[tuple[int, str, bool], list[tuple[Run, Job]]] = {}
    if listed_limits:
        for run, job in await limits.open_runs(visit.services, visit.actor):
            for name in job.definition.limits:
                is_waiting = not has_permit(run)
                runs.setdefault((job.project_id, name, is_waiting), []).append((run, job))
    owners = (limit.project_id for limit in listed_limits)
    return await show_list(visit, "limits.html", total, owners, limits=listed_limits, runs=runs)


@Route("GET POST", "limits/set", Needs("set limits", "write"))
async def set_limit(visit: Visit) -> Response:
    """Create a limit, or change the one that the address names."""
    services = visit.services
    name = visit.text("name")

    async def store(*, is_new: bool) -> None:
        max_runs = visit.number("most")
        if max_runs is None:
            raise invalid("most", "is empty", "enter a whole number")
        await limits.put(services, visit.actor, name, max_runs, project_of(visit), is_new=is_new)

    async def create() -> Response:
        try:
            await store(is_new=True)
        except ConflictError:
            raise invalid(
                "name", "a limit with this name exists", "change it in the list"
            ) from None
        return visit.done(f"Saved {name}", "limits")

    async def save(edited: set[str]) -> Response:
        if edited:
            await store(is_new=False)
        return visit.done(f"Saved {name}", "limits")

    max_runs_field = Field("most", "Runs at the same time, at most", value="1")
    text = "Jobs that name this limit share it. Further runs wait; active ones continue."
    if "name" not in visit.request.query_params:
        fields = [Field("name", "Name", "code"), await project_field(visit), max_runs_field]
        return await ask(
            visit, Sheet("New limit", text, "Save", visit.url("limits"), fields), create
        )
    limit = await limits.get(services, visit.actor, name, project_of(visit))
    fields = [max_runs_field._replace(value=str(limit.most))]
    sheet = Sheet(f"Change {limit.name}", text, "Save", visit.url("limits"), fields)
    return await ask_for_edits(visit, sheet, save)


@Route("GET POST", "limits/delete", Needs("delete limits", "write"))
async def delete_limit(visit: Visit) -> Response:
    """Delete the limit ``name``, after a confirmation."""
    limit = await limits.get(visit.services, visit.actor, visit.text("name"), project_of(visit))

    async def delete() -> Response:
        await limits.delete(visit.services, visit.actor, limit.name, limit.project_id)
        return visit.done(f"Deleted {limit.name}", "limits")

    text = "Jobs that name it will run one at a time."
    return await ask(
        visit, Sheet(f"Delete {limit.name}?", text, "Delete", visit.url("limits")), delete
    )
