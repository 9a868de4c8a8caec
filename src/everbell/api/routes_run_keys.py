"""Cancels future runs by an application's own key."""

from msgspec.structs import replace
from starlette.responses import Response

from everbell.api.call import PROJECT, Call, Endpoint, answer
from everbell.shapes.records import RunOut
from everbell.shapes.run_keys import CancelKeyIn, CancelledKeysOut, CancelPrefixIn
from everbell.usecases.runs import keyed_runs, run_views


@Endpoint(
    "POST /jobs/{id}/cancel-key",
    "jobs_cancel_key",
    "run",
    query=(PROJECT,),
    body=CancelKeyIn,
    answer=RunOut,
    errors=(409,),
)
async def cancel_key(call: Call) -> Response:
    """Cancel the run that was requested with a key, and dismiss its failure."""
    body = await call.body(CancelKeyIn)
    job = await call.find_job()
    run = await keyed_runs.cancel(call.services, call.actor, job, body.key)
    return answer(replace(run_views.run(run, job), key=body.key), notes=call.warnings)


@Endpoint(
    "POST /jobs/{id}/cancel-prefix",
    "jobs_cancel_prefix",
    "run",
    query=(PROJECT,),
    body=CancelPrefixIn,
    answer=CancelledKeysOut,
)
async def cancel_prefix(call: Call) -> Response:
    """Cancel the runs whose key begins with a prefix, and dismiss their failures."""
    body = await call.body(CancelPrefixIn)
    job = await call.find_job()
    done = await keyed_runs.cancel_prefix(call.services, call.actor, job, body.prefix, body.after)
    return answer(CancelledKeysOut(**done._asdict()))
