"""What `why` adds about a run of a command or a script, from its output."""

from __future__ import annotations

from shlex import quote

from everbell.core.output import end_of_text
from everbell.domain.attempts.closing_notes import FILES_NOTE, KEEPS_NO_FILES, stopped_processes_in
from everbell.domain.job import Job
from everbell.domain.jobs.directory_errors import may_lack_directory
from everbell.domain.jobs.script_hints import program_of, silence_hint
from everbell.domain.pipelines.chain import FAILED
from everbell.domain.projects.hints import project_flag
from everbell.domain.run import FINAL, Run
from everbell.ports.output import OutputStore

TAIL_BYTES = 2048
"""Enough for the node's notes, which come after the program's own output."""


async def program_facts(
    store: OutputStore, job: Job, run: Run, cause: str, project: str
) -> list[str]:
    """Return the facts about a run whose output shows this ``cause``. Raises StoreError."""
    action = job.definition.action
    has_ended = run.state in FINAL and run.started_us is not None and not run.has_expired
    if not has_ended or program_of(action) is None:
        return []
    chunks = await store.read_output(run.key, run.attempt, -TAIL_BYTES, TAIL_BYTES)
    output = end_of_text(chunks, TAIL_BYTES)
    edit = f"everbell job edit {quote(job.name)}{project_flag(project)}"
    facts = []
    if stopped := stopped_processes_in(output):
        facts.append(
            f"Everbell stopped {stopped}, which the program had left running;"
            f" if it is a server that should stay: `{edit} --keep-background`"
        )
    if FILES_NOTE.rstrip() in output and getattr(action, "cwd", None) is None:
        facts.append(f"{KEEPS_NO_FILES}; to change that: `{edit} --cwd DIR`")
    elif run.state in FAILED and may_lack_directory(action, cause):
        facts.append(f"it runs in an empty directory; to change that: `{edit} --cwd DIR`")
    if run.state in FAILED and not chunks and run.version == job.version:
        facts += filter(None, [silence_hint(action, run.state)])
    return facts
