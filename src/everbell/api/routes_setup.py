"""What helps to set a server up: crontabs as jobs, the settings, and whether alerts work."""

from __future__ import annotations

from starlette.responses import Response

from everbell.api.call import PROJECT, Call, Endpoint, answer
from everbell.domain.jobs.kinds import kind_of
from everbell.shapes.overview import AlertOut, CrontabIn, CrontabOut, RemarkOut, SettingOut
from everbell.usecases import views
from everbell.usecases.alerts import deliveries
from everbell.usecases.jobs import jobs
from everbell.usecases.server import settings


@Endpoint(
    "POST /crontabs/preview",
    "crontabs_preview",
    "read",
    body=CrontabIn,
    answer=CrontabOut,
    errors=(404,),
)
async def preview_crontab(call: Call) -> Response:
    """Convert the text of a crontab to jobs, without storing them."""
    from everbell.usecases.importing import crontabs  # other commands start faster without it

    given = await call.body(CrontabIn)
    paste = crontabs.Paste(given.text, given.timezone, given.system, given.project)
    it = await crontabs.preview(call.services, call.actor, paste)
    owner = {} if given.project is None else {"project": given.project}
    found = [(one.line, one.level, one.message, one.hint) for one in it.crontab.findings]
    found += [(0, one.level, one.message, one.hint) for one in it.remarks]
    shown = CrontabOut(
        jobs=tuple(body | owner for body in it.bodies),
        existing=tuple(it.existing),
        remarks=tuple(
            RemarkOut(line=line, level=level, message=message, hint=hint)
            for line, level, message, hint in found
        ),
    )
    return answer(shown)


@Endpoint("GET /settings", "settings_list", "admin", answer=list[SettingOut])
async def list_settings(call: Call) -> Response:
    """List the settings of the node that answers, without secret values."""
    found = await settings.visible(call.services, call.actor)
    return answer([SettingOut(**one._asdict()) for one in found])


@Endpoint("GET /jobs/{id}/alerts", "jobs_alerts", "read", query=(PROJECT,), answer=list[AlertOut])
async def list_alerts(call: Call) -> Response:
    """List the alerts that cover a job, each with its last delivery.

    For an alert, the list has only that alert.
    """
    services = call.services
    actor = call.actor
    job = await jobs.get(services, actor, call.key, call.typed("project"))
    is_alert = kind_of(job.definition.action).sends_messages
    shown = []
    for alert in [job] if is_alert else await deliveries.covering(services, actor, job):
        last = await deliveries.last(services, actor, alert)
        run, error = (None, "") if last is None else (views.run(last.run, alert), last.error)
        shown.append(AlertOut(id=alert.id, name=alert.name, last_delivery=run, error=error))
    return answer(shown)
