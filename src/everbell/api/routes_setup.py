"""What helps to set a server up: crontabs as jobs, the settings, and whether alerts work."""

from starlette.responses import Response

from everbell.api.call import PROJECT, Call, Endpoint, answer
from everbell.domain.jobs.kinds import kind_of
from everbell.shapes.overview import AlertOut, CrontabIn, CrontabOut, RemarkOut, SettingOut
from everbell.usecases.alerts import deliveries
from everbell.usecases.importing import crontabs
from everbell.usecases.runs import run_views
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
    body = await call.body(CrontabIn)
    paste = crontabs.Paste(body.text, body.timezone, body.system, body.project)
    preview = await crontabs.preview(call.services, call.actor, paste)
    project_field = {} if body.project is None else {"project": body.project}
    line_remarks = [
        RemarkOut(
            line=finding.line, level=finding.level, message=finding.message, hint=finding.hint
        )
        for finding in preview.crontab.findings
    ]
    general_remarks = [
        RemarkOut(line=0, level=remark.level, message=remark.message, hint=remark.hint)
        for remark in preview.remarks
    ]
    shown = CrontabOut(
        jobs=tuple(job_body | project_field for job_body in preview.bodies),
        existing=tuple(preview.existing),
        remarks=(*line_remarks, *general_remarks),
    )
    return answer(shown)


@Endpoint("GET /settings", "settings_list", "admin", answer=list[SettingOut])
async def list_settings(call: Call) -> Response:
    """List the settings of the node that answers, without secret values."""
    visible_settings = await settings.visible(call.services, call.actor)
    return answer([SettingOut(**setting._asdict()) for setting in visible_settings])


@Endpoint("GET /jobs/{id}/alerts", "jobs_alerts", "read", query=(PROJECT,), answer=list[AlertOut])
async def list_alerts(call: Call) -> Response:
    """List the alerts that cover a job, each with its last delivery.

    For an alert, the list has only that alert.
    """
    services = call.services
    actor = call.actor
    job = await call.read_job()
    is_alert = kind_of(job.definition.action).sends_messages
    alerts = [job] if is_alert else await deliveries.covering(services, actor, job)
    shown = []
    for alert in alerts:
        delivery = await deliveries.last(services, actor, alert)
        run = None if delivery is None else run_views.run(delivery.run, alert)
        error = "" if delivery is None else delivery.error
        shown.append(AlertOut(id=alert.id, name=alert.name, last_delivery=run, error=error))
    return answer(shown)
