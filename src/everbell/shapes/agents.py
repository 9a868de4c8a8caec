"""Requests and responses about agents."""

from typing import Annotated

from msgspec import Meta

from everbell.domain.agents.agents import MAX_LABELS, NAME
from everbell.domain.machines.machines import LABEL
from everbell.shapes.forms import In, Out, Time
from everbell.shapes.reading import Key


def _schema(pattern: str) -> Meta:
    """Describe a pattern. The service checks it, with a better hint."""
    return Meta(extra_json_schema={"pattern": "^" + pattern.replace(r"\Z", "$")})


class AgentIn(In, frozen=True, kw_only=True):
    """An agent to add. It runs the jobs that are bound to ``host=NAME`` or one of its ``labels``.

    With ``project``, it runs only jobs of that project. With ``container_jobs``, the labels of
    its containers create jobs in that project.
    """

    name: Annotated[str, _schema(NAME.pattern)]
    labels: Annotated[
        tuple[Annotated[str, _schema(LABEL.pattern)], ...], Meta(max_length=MAX_LABELS)
    ] = ()
    project: Key | None = None
    container_jobs: Key | None = None


class AgentOut(Out, frozen=True, kw_only=True):
    """A process on another machine that runs commands and scripts.

    ``state``: ``invited`` (its token is unused), ``expired`` (it never joined), ``up``,
    ``draining`` or ``offline``. ``project_id`` null = all projects. ``token`` is only in the
    response that adds it: the agent joins with it once, until ``expires_at``.
    ``container_jobs``: the id of the project in which the labels of its containers create jobs.
    """

    name: str
    state: str
    labels: tuple[str, ...]
    project_id: int | None
    created_at: Time
    expires_at: Time | None
    seen_at: Time | None
    address: str
    version: str
    running: int
    workers: int
    token: str | None = None
    container_jobs: int | None = None
