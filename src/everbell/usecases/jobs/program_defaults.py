"""Gives the drafts of jobs the defaults of ``domain.jobs.program_defaults``, once each."""

from collections.abc import Iterable

from msgspec.structs import replace

from everbell.domain.agents.agents import is_online, latest_sessions
from everbell.domain.cluster.formats import FORMAT
from everbell.domain.jobs.actions import HOME
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.importers import is_imported_crontab
from everbell.domain.jobs.job_rules import actions_of
from everbell.domain.jobs.program_defaults import (
    names_no_directory,
    with_directories,
    with_first_line,
)
from everbell.domain.machines.machines import matches
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import Services


async def default_directory(services: Services, drafts: Iterable[Draft]) -> str | None:
    """Return the ``cwd`` for the new programs of these drafts. Raises StoreError.

    A node or an agent of 2.0 can't run a job with ``~``, so beside one they get none.
    """
    places = {
        draft.definition.run_on
        for draft in drafts
        if draft.lacks_defaults
        if any(names_no_directory(action) for _, action in actions_of(draft.definition))
    }
    if not places:
        return None
    # An agent that is offline now will want its jobs later. Only jobs with `run_on` reach agents.
    store = services.store
    nodes = await (store.list_nodes() if any(places) else store.current_nodes())
    now_us = services.clock.now_us()
    affected = [node for node in nodes if is_online(node, now_us)]
    affected += [
        agent
        for agent in latest_sessions(nodes).values()
        if any(matches(run_on, agent.labels) for run_on in places if run_on)
    ]
    return None if any(node.format < FORMAT for node in affected) else HOME


def with_defaults(draft: Draft, stored: Definition | None, directory: str | None) -> Draft:
    """Return a draft with its defaults. An export or another scheduler's job stays as it is."""
    if not draft.lacks_defaults:
        return draft
    definition = draft.definition
    if draft.is_handwritten:
        definition = with_first_line(definition, stored)
    # A crontab's line lacks a directory if its home is on another machine.
    if draft.is_handwritten or is_imported_crontab(definition.owner):
        definition = with_directories(definition, stored, directory)
    else:
        definition = with_directories(definition, None, None)
    return replace(draft, definition=definition, lacks_defaults=False)
