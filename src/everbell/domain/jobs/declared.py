"""Which edits of a job last, if a Python program stores the job again at each start. Pure."""

from collections.abc import Sequence

from msgspec.structs import replace

from everbell.domain.job import Job
from everbell.domain.jobs.actions import PythonAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.edits import with_stored_parts
from everbell.domain.jobs.tags import OUTPUT_TAG, tag_facts, without_tag


def declaring_program(definition: Definition) -> str:
    """Return the name of the program whose code declares a job; "" = no program does."""
    action = definition.action
    if not isinstance(action, PythonAction) or action.retired:
        return ""
    # Django stores its tasks and imported rows under this name, but no code declares them.
    return "" if action.app.endswith(":tasks") else action.app


def deletion_warning(jobs: Sequence[Job]) -> str:
    """Return the warning that deleting these jobs doesn't last; "" = no code declares any."""
    declared = [
        job
        for job in jobs
        # With `of`, the program has added the job at run time.
        if isinstance(action := job.definition.action, PythonAction)
        and not action.of
        and declaring_program(job.definition)
    ]
    if not declared:
        return ""
    first = declared[0]
    others = f" (like {len(declared) - 1} more)" if declared[1:] else ""
    return (
        f"`{first.name:.80}`{others} is declared in the code of"
        f" `{declaring_program(first.definition):.80}`, which creates it again when it starts;"
        " remove it from the code, or disable it"
    )


def with_lasting_edits(declared: Definition, stored: Job) -> Definition:
    """Return what a program stores: the job in its code, with the edits that people may make."""
    # People set the override of the schedule, and OUTPUT_TAG, which has the output of successful
    # runs mailed. So for these two, the stored job wins over the code.
    tags = without_tag(declared.tags, OUTPUT_TAG)
    if tag_facts(stored.definition.tags).mails_output:
        tags.insert(stored.definition.tags.index(OUTPUT_TAG), OUTPUT_TAG)
    definition = replace(declared, override=stored.definition.override, tags=tuple(tags))
    # Keep what only the stored job has, such as the number that identifies its start URL.
    return with_stored_parts(definition, stored)
