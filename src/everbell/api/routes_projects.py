"""Projects and credentials."""

from __future__ import annotations

import hashlib

import msgspec
from starlette.responses import Response

from everbell import compat
from everbell.api.call import (
    REPLAYED,
    Call,
    Endpoint,
    answer,
    created_in,
    encode,
    no_content,
    raw_answer,
    tag_of,
)
from everbell.api.paging import PAGED, Paging
from everbell.domain.errors import ConflictError, FieldProblem, NotFoundError, ValidationError
from everbell.domain.fields import YEAR_S
from everbell.domain.job import US
from everbell.domain.jobs.job_rules import name_warnings
from everbell.domain.records import Credential, Project
from everbell.shapes.records import (
    CredentialIn,
    CredentialOut,
    CredentialPatch,
    ProjectIn,
    ProjectOut,
    ProjectPatch,
    RotateIn,
    SigningSecretOut,
)
from everbell.shapes.times import TIME_HINT
from everbell.usecases import idempotency, views
from everbell.usecases.context import VersionMismatch
from everbell.usecases.projects import projects, signing
from everbell.usecases.rights import credentials


@Endpoint(
    "POST /projects",
    "projects_create",
    "write",
    body=ProjectIn,
    answer=ProjectOut,
    status=201,
    errors=(409,),
    headers=("idempotency-key",),
)
async def create_project(call: Call) -> Response:
    """Create a project."""
    raw = await call.raw()
    given = await call.body(ProjectIn)
    plan = await idempotency.plan(
        call.services, call.actor, call.keyed_request("POST /projects"), raw
    )
    earlier = await idempotency.answered(call.services, plan)
    if earlier is not None:
        return _created_response(earlier, is_replay=True)
    made, again = await _make(call, given, plan)
    notes = name_warnings(made.name)
    body = encode(views.project(made), **({"notes": notes} if notes else {}))
    await idempotency.record(call.services, plan, body)
    return _created_response(body, is_replay=again)


def _created_response(body: bytes, *, is_replay: bool) -> Response:
    headers = {"location": f"/api/v1/projects/{created_in(body).id}"}
    if is_replay:
        headers |= REPLAYED
    return raw_answer(body, 201, headers)


async def _make(call: Call, given: ProjectIn, plan: idempotency.Plan) -> tuple[Project, bool]:
    """Return the project, and whether an earlier request with this plan created it."""
    try:
        made = await projects.create(
            call.services, call.actor, given.name, given.description, plan.uuids[0]
        )
    except ConflictError:
        if not plan.key:
            raise
        try:
            return await projects.find(call.services, call.actor, plan.uuids[0]), True
        except NotFoundError:
            pass
        raise
    return made, False


@Endpoint("GET /projects", "projects_list", "read", query=PAGED, answer=ProjectOut, many=True)
async def list_projects(call: Call) -> Response:
    """List projects."""
    paging = Paging(call, int)
    part, count = await projects.list_all(call.services, call.actor, paging.page)
    keys = [(project.id,) for project in part]
    return await paging.answer([*map(views.project, part)], count, keys)


@Endpoint("GET /projects/{id}", "projects_get", "read", answer=ProjectOut)
async def get_project(call: Call) -> Response:
    """Show a project."""
    return _shown(await projects.get(call.services, call.actor, call.key), call)


@Endpoint(
    "PUT /projects/{id}",
    "projects_replace",
    "write",
    body=ProjectIn,
    answer=ProjectOut,
    errors=(409,),
    headers=("if-match",),
)
async def put_project(call: Call) -> Response:
    """Replace the name and description of a project."""
    return await _change(call, await call.body(ProjectIn))


@Endpoint(
    "PATCH /projects/{id}",
    "projects_change",
    "write",
    body=ProjectPatch,
    answer=ProjectOut,
    errors=(409,),
    headers=("if-match",),
)
async def patch_project(call: Call) -> Response:
    """Change the name or description of a project."""
    return await _change(call, await call.body(ProjectPatch))


async def _change(call: Call, given: ProjectIn | ProjectPatch) -> Response:
    changed = await projects.change(
        call.services,
        call.actor,
        call.key,
        name=given.name,
        description=given.description,
        expected_us=await _expected(call),
    )
    return _shown(changed, call)


@Endpoint("DELETE /projects/{id}", "projects_delete", "write", errors=(409,), headers=("if-match",))
async def delete_project(call: Call) -> Response:
    """Delete an empty project."""
    await projects.delete(call.services, call.actor, call.key, await _expected(call))
    return no_content()


@Endpoint("GET /projects/{id}/signing-secret", "projects_secret", "admin", answer=SigningSecretOut)
async def get_signing_secret(call: Call) -> Response:
    """Show the secret that signs a project's callbacks."""
    return answer(await signing.get(call.services, call.actor, call.key))


@Endpoint(
    "POST /projects/{id}/signing-secret/rotate",
    "projects_rotate_secret",
    "admin",
    body=RotateIn,
    body_optional=True,
    answer=SigningSecretOut,
    errors=(409,),
)
async def rotate_signing_secret(call: Call) -> Response:
    """Give a project a new signing secret.

    During the grace period, callbacks have both signatures.
    """
    project = await projects.find(call.services, call.actor, call.key)
    given = await call.body(RotateIn, optional=True)
    secret = await signing.rotate(call.services, call.actor, project.id, given.grace)
    return answer(secret, **call.notes)


def _shown(it: Project, _: Call) -> Response:
    return answer(views.project(it), headers={"etag": _tag(it)})


def _tag(it: Project) -> str:
    return '"' + hashlib.sha256(msgspec.json.encode(it)).hexdigest()[:16] + '"'


async def _expected(call: Call) -> int | None:
    """Return the last change of the version in If-Match. Raises VersionMismatch."""
    tag = tag_of(call.request)
    if tag is None:
        return None
    it = await projects.find(call.services, call.actor, call.key)
    if f'"{tag}"' != _tag(it):
        raise VersionMismatch(
            f"project {it.id} has changed since you read it",
            hint="read it again, then repeat the change",
        )
    return it.updated_us


@Endpoint(
    "POST /credentials",
    "credentials_create",
    "admin",
    body=CredentialIn,
    body_optional=True,
    answer=CredentialOut,
    status=201,
    errors=(404, 409),
)
async def create_credential(call: Call) -> Response:
    """Create a credential.

    Only this response contains its secret.
    """
    given = await call.body(CredentialIn, optional=True)
    made, secret = await credentials.create(
        call.services,
        call.actor,
        name=given.name,
        scopes=None if given.scopes is None else compat.own_scopes(given.scopes),
        project=given.project,
        expires_us=_expiry(call, given),
        given=_given_key(given),
    )
    headers = {"location": f"/api/v1/credentials/{made.id}"}
    return answer(views.credential(made, secret), 201, headers)


def _given_key(given: CredentialIn) -> tuple[str, str] | None:
    if given.api_key is not None and given.api_secret is not None:
        return given.api_key, given.api_secret
    if given.api_key is given.api_secret:
        return None
    name = "/api_secret" if given.api_secret is None else "/api_key"
    problem = FieldProblem(name, "is missing", hint="give both, or neither for a new key")
    raise ValidationError("the credential can't be stored", problems=(problem,))


def _expiry(call: Call, given: CredentialIn) -> int | None:
    if given.expires_at is not None and given.expires_in is not None:
        problem = FieldProblem("/expires_in", "can't be combined with expires_at", hint="give one")
        raise ValidationError("the expiry is given twice", problems=(problem,))
    if given.expires_in is not None:
        if not 0 < given.expires_in <= 100 * YEAR_S:
            problem = FieldProblem("/expires_in", "is out of range", hint="seconds, more than 0")
            raise ValidationError("the expiry can't be used", problems=(problem,))
        return call.services.clock.now_us() + int(given.expires_in * US)
    if given.expires_at is None:
        return None
    try:
        return call.time(given.expires_at)
    except ValueError as error:
        problem = FieldProblem("/expires_at", str(error), hint=TIME_HINT)
        raise ValidationError("the expiry can't be read", problems=(problem,)) from None


@Endpoint(
    "GET /credentials", "credentials_list", "admin", query=PAGED, answer=CredentialOut, many=True
)
async def list_credentials(call: Call) -> Response:
    """List credentials without their secrets."""
    paging = Paging(call, int)
    part, count = await credentials.list_all(call.services, call.actor, paging.page)
    keys = [(credential.id,) for credential in part]
    return await paging.answer([*map(views.credential, part)], count, keys)


@Endpoint("GET /credentials/{id}", "credentials_get", "admin", answer=CredentialOut)
async def get_credential(call: Call) -> Response:
    """Show a credential without its secret."""
    return _credential(await credentials.get(call.services, call.actor, call.key))


@Endpoint(
    "PATCH /credentials/{id}",
    "credentials_change",
    "admin",
    body=CredentialPatch,
    answer=CredentialOut,
    errors=(409,),
)
async def change_credential(call: Call) -> Response:
    """Replace the scopes of a credential."""
    given = await call.body(CredentialPatch)
    scopes = compat.own_scopes(given.scopes)
    return _credential(await credentials.set_scopes(call.services, call.actor, call.key, scopes))


@Endpoint("DELETE /credentials/{id}", "credentials_revoke", "admin")
async def revoke_credential(call: Call) -> Response:
    """Revoke a credential."""
    await credentials.revoke(call.services, call.actor, call.key)
    return no_content()


@Endpoint(
    "POST /credentials/{id}/rotate",
    "credentials_rotate",
    "admin",
    body=RotateIn,
    body_optional=True,
    answer=CredentialOut,
    errors=(409,),
)
async def rotate_credential(call: Call) -> Response:
    """Give a credential a new secret.

    The old secret remains valid for the grace period.
    """
    given = await call.body(RotateIn, optional=True)
    it, secret = await credentials.rotate(call.services, call.actor, call.key, given.grace)
    return answer(views.credential(it, secret))


def _credential(it: Credential) -> Response:
    return answer(views.credential(it))
