"""API keys, and the sessions of the dashboard."""

from functools import partial

from starlette.responses import Response

from everbell.domain.errors import MadeKeysRemain
from everbell.domain.rights.creators import creator_text
from everbell.domain.rights.levels import SCOPES, Scope
from everbell.usecases.rights import credentials, removal, sessions
from everbell.web.rights.made_keys import ask_about_keys
from everbell.web.shared.lists import (
    SHOWN,
    chosen_grace_s,
    grace_field,
    project_field,
    project_of,
    show_list,
    wanted,
)
from everbell.web.shared.render import bare
from everbell.web.shared.sheets import Field, Offer, Sheet, ask, ask_for_edits
from everbell.web.shared.visit import Needs, Route, Visit

_SCOPES = {
    "read": "read: see jobs, runs and output",
    "run": "run: start and cancel runs",
    "write": "write: change jobs that send web requests, alerts, holds and secrets",
    "exec": "exec: also jobs that run commands or code on the nodes",
    "admin": "admin: everything, including credentials and nodes",
}


@Route("GET", "credentials")
async def list_credentials(visit: Visit) -> Response:
    """List API keys."""
    api_keys, total = await credentials.list_all(visit.services, visit.actor, wanted(visit))
    owners = (credential.project_id for credential in api_keys)
    return await show_list(
        visit,
        "credentials.html",
        total,
        owners,
        api_keys=api_keys,
        creator_text=creator_text,
        is_usable=credentials.is_usable,
    )


@Route("GET", "sessions")
async def list_sessions(visit: Visit) -> Response:
    """List sessions and unused links."""
    valid = await sessions.list_all(visit.services, visit.actor)
    first = wanted(visit).offset
    rows = [(session, sessions.method_of(session)) for session in valid[first : first + SHOWN]]
    owners = (session.project_id for session, _ in rows)
    return await show_list(visit, "sessions.html", len(valid), owners, rows=rows)


@Route("POST", "sessions/{id}/revoke")
async def revoke_session(visit: Visit) -> Response:
    """End a session."""
    session = await sessions.revoke(visit.services, visit.actor, visit.key)
    return visit.done(f"Revoked the {session.kind} of {session.name}", "sessions")


def _scopes(visit: Visit) -> list[Scope]:
    return [scope for scope in SCOPES if scope in visit.texts("scopes")]


def _scopes_field(chosen: tuple[Scope, ...]) -> Field:
    # In the order of the checkboxes, or else the field would look edited.
    text = " ".join(scope for scope in _SCOPES if scope in chosen)
    return Field("scopes", "Scopes", "checks", text, options=_SCOPES)


def _sheet(visit: Visit, words: tuple[str, str, str], *fields: Field) -> Sheet:
    return Sheet(*words, visit.url("credentials"), fields)


@Route("GET POST", "credentials/new", Needs("create API keys", "admin"))
async def create_credential(visit: Visit) -> Response:
    """Create an API key, and show its secret once."""

    async def create() -> Response:
        credential, secret = await credentials.create(
            visit.services,
            visit.actor,
            name=visit.text("name"),
            scopes=_scopes(visit),
            project=project_of(visit),
            expires_us=visit.instant("expires_at"),
        )
        return bare(visit, "new-key.html", credential=credential, secret=secret)

    fields = (
        Field("name", "Name", hint="The audit log shows it."),
        await project_field(visit, everything="All projects"),
        _scopes_field(credentials.ORDINARY),
        Field("expires_at", "Expires", "datetime-local", hint="Empty = never."),
    )
    return await ask(visit, _sheet(visit, ("New API key", "", "Create"), *fields), create)


@Route("GET POST", "credentials/{id}/edit", Needs("change API keys", "admin"))
async def edit_credential(visit: Visit) -> Response:
    """Replace the scopes of an API key."""
    credential = await credentials.get(visit.services, visit.actor, visit.key)

    async def save(edited: set[str]) -> Response:
        if edited:
            await credentials.set_scopes(visit.services, visit.actor, credential.id, _scopes(visit))
        return visit.done("Saved the scopes", "credentials")

    words = (
        f"Scopes of {credential.name or credential.api_key}",
        "They apply from the next request on.",
        "Save",
    )
    return await ask_for_edits(visit, _sheet(visit, words, _scopes_field(credential.scopes)), save)


@Route("GET POST", "credentials/{id}/rotate", Needs("rotate API keys", "admin"))
async def rotate_credential(visit: Visit) -> Response:
    """Give an API key a new secret, and show it once."""
    credential = await credentials.get(visit.services, visit.actor, visit.key)

    async def rotate() -> Response:
        grace_s = chosen_grace_s(visit)
        _, secret = await credentials.rotate(visit.services, visit.actor, credential.id, grace_s)
        return bare(visit, "new-key.html", credential=credential, secret=secret)

    words = (
        f"Rotate {credential.name or credential.api_key}",
        "The key stays, and gets a new secret.",
        "Rotate",
    )
    sheet = _sheet(visit, words, grace_field(visit, credential.old_until_us))
    sheet = sheet._replace(shows=(credential.uuid, credential.secret_hash))
    if credential.old_until_us > visit.times.now_us:
        text = "If the last new secret was lost, replace this key, and revoke it afterwards."
        sheet = sheet._replace(offers=[Offer(text, "New API key", visit.url("credentials", "new"))])
    return await ask(visit, sheet, rotate)


@Route("GET POST", "credentials/{id}/revoke", Needs("revoke API keys", "admin"))
async def revoke_credential(visit: Visit) -> Response:
    """Revoke an API key, after a confirmation. Then ask about the keys that it made."""
    revoke_key = partial(removal.revoke_key, visit.services, visit.actor, visit.key)
    question = await removal.question_about_key(visit.services, visit.actor, visit.key)
    if question and (question.keys or visit.text("made_keys")):
        return await ask_about_keys(visit, question, revoke_key, "credentials")
    credential = await credentials.get(visit.services, visit.actor, visit.key)
    name = credential.name or credential.api_key

    async def revoke() -> Response:
        try:
            await revoke_key()
        except MadeKeysRemain:
            return visit.go(visit.url("credentials", credential.id, "revoke"), f"Revoked {name}")
        return visit.done(f"Revoked {name}", "credentials")

    text = "Programs that use it are refused, and its sessions end. This can't be undone."
    return await ask(visit, _sheet(visit, (f"Revoke {name}?", text, "Revoke")), revoke)
