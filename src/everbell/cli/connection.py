"""Connects a command to a server, and looks up records by name."""

import contextlib
import difflib
import sys
from shlex import quote
from typing import TYPE_CHECKING

import click

from everbell.cli.base import MAY_ASK, State
from everbell.cli.messages import can_ask, note
from everbell.domain.errors import JOB_DELETED, NotFoundError, UsageError
from everbell.domain.messages import Do, Message
from everbell.domain.projects.hints import DEFAULT_PROJECT, hint_project, project_flag
lazy from everbell.cli.api import Api, open_api
lazy from everbell.client.errors import ClientError, NotFound
lazy from everbell.domain.cluster.node import FINISHING_ROLE, LIVING
lazy from everbell.domain.cluster.programs import start_like

if TYPE_CHECKING:
    from everbell.shapes.responses import CredentialJson, JobJson, NamedJob, ProjectJson


def connect(
    at: State,
    *,
    create: bool = False,
    reads: bool = False,
    changes: bool = False,
    by_node: bool = False,
    checks: bool = False,
    timeout: float | None = None,
) -> Api:
    """Return the API for a command; it is closed when the command ends.

    ``--server`` or EVERBELL_SERVER names a server. Otherwise it is the database of this directory:

    - ``create`` creates it, unless this directory had one before, whose loss that would hide.
    - ``reads`` is for commands that change nothing. A running node answers if there is one, which
      is faster than opening the database.
    - ``changes`` allows upgrading the database of an older version.
    - ``by_node`` lets a running node of this version make the changes, which is faster.
    - ``checks`` reads all pages of an SQLite file, even if it was closed properly.

    Following a run ends after ``timeout`` seconds. Raises ConfigError, UsageError.
    """
    api = open_api(
        at,
        create=create,
        reads=reads,
        changes=changes,
        by_node=by_node,
        checks=checks,
        timeout=timeout,
    )
    context = click.get_current_context()
    # A script that was started on a terminal has it as stdin too, but usually reads the output.
    has_person = can_ask() and sys.stdout.isatty()
    api.asks = has_person and context.meta.get(MAY_ASK, False)
    context.call_on_close(api.close)
    refuse_ambiguous_project(api, context)
    return api


def refuse_ambiguous_project(api: Api, context: click.Context) -> None:
    """Raise UsageError if ``--project`` is the id of one project and the name of another.

    Only projects of earlier versions can have such a name.
    """
    options = (param for param in context.command.params if "--project" in param.opts)
    key = next((context.params.get(str(option.name)) for option in options), None)
    if not key or not key.isdigit():
        return
    projects = api.pages("projects_list", {})["data"]
    matching = [project for project in projects if key in {project["name"], str(project["id"])}]
    if len(matching) > 1:
        uuids = " or ".join(f"{project['uuid']} (`{project['name']}`)" for project in matching)
        message = f"`{key}` is the id of one project and the name of another"
        raise UsageError(message, hint=f"give the uuid: {uuids}")


# --- finding things by name ----------------------------------------------------------------------


def get_job(api: Api, key: str, project: str | None) -> JobJson:
    """Return a job.

    Raises NotFoundError with similar names, UsageError if several projects have the name.
    """
    named = api.call("jobs_list", query={"name": key, "project": project, "limit": 2})["data"]
    if len(named) == 1:
        return named[0]
    if len(named) > 1:
        flags = " or".join(project_flag(job["project"]) for job in named)
        raise UsageError(f"several projects have a job named `{key}`", hint=f"add{flags}")

    # Try it as an id or uuid. It becomes part of the URL's path, so it can't have a slash.
    if "/" not in key:
        try:
            return api.call("jobs_get", key, query={"project": project})["data"]
        except NotFound as error:
            if any(problem.code == JOB_DELETED for problem in error.fields):
                raise NotFoundError(error.message, hint=error.hint) from None
    jobs = api.call("jobs_list", query={"project": project, "limit": 200})["data"]
    names = list(dict.fromkeys(job["name"] for job in jobs))
    similar_names = difflib.get_close_matches(key, names, n=3)
    where = f" in project `{project}`" if project else ""
    list_command = Do(f"job list{project_flag(project)}")
    hint = "" if similar_names else Message(t"see `{list_command}`")
    raise NotFoundError(f"no job `{key}`{where}", hint=hint, suggestions=tuple(similar_names))


def job_in_hint(api: Api, job: NamedJob) -> str:
    """Return the arguments that name a job or an alert in an advised command."""
    project = job["project"] or ""
    # If the default project is the only one, the command needs no --project.
    if project == DEFAULT_PROJECT:
        with contextlib.suppress(ClientError):  # such as a key that can only write
            projects = api.call("projects_list", query={"limit": 2})["data"]
            project = hint_project(project, len(projects))
    return quote(job["name"]) + project_flag(project)


def get_project(api: Api, key: str) -> ProjectJson:
    """Return a project. Raises NotFound."""
    if key.isdigit():
        # The API reads digits as an id. Earlier versions allowed them as a name, too.
        for project in api.pages("projects_list", {})["data"]:
            if project["name"] == key:
                return project
    return api.call("projects_get", key)["data"]


def get_credential(api: Api, key: str, *, or_revoked: bool = False) -> CredentialJson:
    """Return a credential, which can be given by its API key, too.

    ``or_revoked``: if only revoked credentials have the name, return the newest of them.
    Raises NotFound, and UsageError if several that are not revoked have the name.
    """
    credentials = api.pages("credentials_list", {})["data"]
    named = [
        credential
        for credential in credentials
        if credential["name"] == key and not credential["archived"]
    ]
    if len(named) > 1:
        api_keys = " or ".join(credential["api_key"] for credential in named[:5])
        message = f"{len(named)} credentials are named `{key}`"
        raise UsageError(message, hint=f"use the API key instead: {api_keys}")
    if named:
        return named[0]
    try:
        return api.call("credentials_get", key)["data"]
    except NotFound:
        revoked = [credential for credential in credentials if credential["name"] == key]
        if or_revoked and revoked:
            return revoked[-1]
        raise


def note_if_no_node(api: Api) -> None:
    """Say so if no node is running to start the jobs that were just stored.

    With --server, a node has just answered. Agents don't count, and neither do old nodes that only
    finish their runs after a restart.
    """
    if not api.is_local:
        return
    nodes = api.call("nodes_list")["data"]
    for node in nodes:
        if node["state"] in LIVING and {"agent", FINISHING_ROLE}.isdisjoint(node["roles"]):
            return
    start = start_like(node["labels"] for node in nodes)
    note(t"no node is running, so nothing starts yet; start one with {start}")
