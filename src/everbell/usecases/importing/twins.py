"""Finds jobs of a file that repeat the command of a job from a crontab."""

from __future__ import annotations

from collections.abc import Sequence

from everbell.core.lookup import all_jobs
from everbell.domain.job import CommandAction, Definition, ScriptAction
from everbell.ports.store import JobFilter, Store
from everbell.usecases.files.steps import Step

NOTES_MAX = 20
_IMPORTED = "crontab:"


def _command(definition: Definition) -> str:
    """Return a command's text, the same with and without a shell; "" for other actions."""
    action = definition.action
    if isinstance(action, ScriptAction):
        return action.text.strip()
    if not isinstance(action, CommandAction):
        return ""
    has_shell = len(action.argv) == 3 and action.argv[1] == "-c"
    return action.argv[2].strip() if has_shell else " ".join(action.argv)


def _on_other_hosts(one: Definition, other: Definition) -> bool:
    are_bound = one.run_on.startswith("host=") and other.run_on.startswith("host=")
    return are_bound and one.run_on != other.run_on


async def twin_notes(store: Store, steps: Sequence[Step]) -> list[str]:
    """Return a sentence for each imported job that stays beside a step with the same command."""
    wanted = {
        (step.project.id, command): step.draft.definition
        for step in steps
        if step.draft is not None
        and step.draft.enabled
        and not step.draft.definition.owner.startswith(_IMPORTED)
        and (command := _command(step.draft.definition))
    }
    if not wanted:
        return []
    planned = {step.job.id for step in steps if step.job is not None}
    where = JobFilter(project_ids=tuple({key[0] for key in wanted}), without_copies=True)
    notes = [
        f"job `{twin.name:.80}` has the same command as `{job.name:.80}`, which was imported from a"
        " crontab, so the command runs twice; delete one of them"
        async for job in all_jobs(store, where)
        if job.enabled and job.id not in planned and job.definition.owner.startswith(_IMPORTED)
        if (twin := wanted.get((job.project_id, _command(job.definition))))
        if not _on_other_hosts(twin, job.definition)
    ]
    if len(notes) > NOTES_MAX:
        return [*notes[:NOTES_MAX], f"{len(notes)} imported jobs in all have such a copy"]
    return notes
