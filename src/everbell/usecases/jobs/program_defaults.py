"""Gives the drafts of jobs the defaults of ``domain.jobs.program_defaults``, once each."""

from collections.abc import Iterable

from msgspec.structs import replace

from everbell.domain.agents.agents import is_online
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
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import Services


async def default_directory(services: Services, drafts: Iterable[Draft]) -> str | None:
    """Return the ``cwd`` for the new programs of these drafts. Raises StoreError.

    A node or an agent of 2.0 can't run a job with ``~``, so beside one they get none.
    """
    actions = (
        action
        for draft in drafts
        if draft.lacks_defaults
        for _, action in actions_of(draft.definition)
    )
    if not any(map(names_no_directory, actions)):
        return None
    nodes = await services.store.current_nodes()
    now_us = services.clock.now_us()
    has_older = any(node.format < FORMAT and is_online(node, now_us) for node in nodes)
    return None if has_older else HOME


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
    return replace(draft, definition=definition, lacks_defaults=False)
