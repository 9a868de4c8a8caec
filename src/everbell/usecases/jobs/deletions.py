"""Remembers the deletion of a job, so that a lookup can say why the job is missing.

The audit log has the same facts, but no index to find them by. So we also put them into the
key-value table ``remembered``, for as long as audit entries last, under three topics:

- ``name``, by job id: the job's name.
- ``deleted job``, by name and job id: a ``Deletion``.
- ``last deleted job``, by name and project id: the latest ``Deletion`` of that name.

Only those who may read the audit log learn of these. The exception is a job whose definition is
*kept* for ``undelete``, which lists its name and time for everyone in the project.
"""

from contextlib import suppress
from shlex import quote

import msgspec

from everbell.core.projects import read_hint_project
from everbell.domain.errors import JOB_DELETED, FieldProblem, NotFoundError, StoreError
from everbell.domain.hint_codes import HintCode, restated
from everbell.domain.job import Job
from everbell.domain.jobs.deleted import DeletedJob
from everbell.domain.messages import At, Do, Message, Text
from everbell.domain.projects.hints import project_flag
from everbell.domain.record import Record
from everbell.domain.remembered import Topic, topic
from everbell.usecases.audit import keep_name, kept_until_us
from everbell.usecases.context import Actor, Services, as_key, missing
from everbell.usecases.jobs import kept_definitions

_HINT = "its versions and runs were deleted too; create it again, or take it from a backup"


class Deletion(Record, frozen=True, kw_only=True):
    """Who deleted a job of which project, and when. Releases up to 1.4 recorded none of this."""

    project_id: int | None = None
    at_us: int = 0
    who: str = ""


async def record(services: Services, actor: Actor, job: Job, at_us: int) -> None:
    """Remember that an actor has deleted a job. An error of the database only loses that fact."""
    store = services.store
    deletion = Deletion(project_id=job.project_id, at_us=at_us, who=actor.name)
    encoded = msgspec.json.encode(deletion)
    await keep_name(services, "job", job.id, job.name, deletion=encoded)  # the first two topics

    # A program may create and delete one name all day, so a lookup by name reads only the last
    # deletion. `remember` never overwrites: it returns the existing value, which we then replace.
    last_of_name = topic("last deleted job", job.name)
    project = str(job.project_id)
    until_us = kept_until_us(services)
    with suppress(StoreError):
        earlier = await store.remember(last_of_name, project, encoded, until_us)
        if earlier is not None:
            await store.revise(last_of_name, project, until_us, old=earlier, new=encoded)


async def missing_job(
    services: Services, actor: Actor, key: int | str, project_id: int | None
) -> NotFoundError:
    """Return the error for an id or a name that no job of a project has; None = of any project.

    It says that the job was deleted, if the actor may read that in the audit log.
    """
    error = missing("job", key)
    # No name has control characters, and PostgreSQL refuses a query with NUL.
    if not actor.has("admin") or not str(key).isprintable():
        return error
    deletions: list[Deletion] = []
    with suppress(StoreError):
        deletions = await _deletions(services, as_key(key), project_id)
        if not deletions and isinstance(as_key(key), int):  # the name may consist of digits
            deletions = await _deletions(services, str(key), project_id)
    if not deletions:
        return error
    last = max(deletions, key=lambda deletion: deletion.at_us)
    message: Text = Message(t"{error.statement}: it was deleted")
    if last.at_us:
        message += Message(t" on {At(last.at_us)} by {last.who}")
    hint: Text = _HINT
    with suppress(StoreError, NotFoundError):
        hint = await _how_to_bring_back(services, key, last)
    problem = FieldProblem("", message, hint=hint, code=JOB_DELETED)
    return NotFoundError(message, hint=hint, problems=(problem,))


async def deleted_by(services: Services, actor: Actor, deleted: DeletedJob) -> str:
    """Return who deleted a job; "" unless the actor may read that in the audit log."""
    if not actor.has("admin"):
        return ""
    deletions = await _deletions(services, deleted.job_id, deleted.project_id)
    return deletions[0].who if deletions else ""


async def _how_to_bring_back(services: Services, key: int | str, deletion: Deletion) -> Text:
    for deleted in await kept_definitions.find(services, as_key(key), deletion.project_id):
        if deleted.deleted_us == deletion.at_us:
            project = await read_hint_project(services.store, deleted.project_id)
            command = Do(f"job undelete {quote(str(key))}{project_flag(project)}")
            subject = restated(t"`{command}`", "“Undelete”", HintCode.LIST_DELETED_JOBS)
            return Message(t"{subject} brings it back, without its versions and runs")
    return _HINT


async def _deletions(services: Services, key: int | str, project_id: int | None) -> list[Deletion]:
    """Return the deletions of the jobs with an id or a name, in one project or (None) in all."""
    if isinstance(key, int):
        names = await _recall(services, topic("name", "job", key))
        if not names:
            return []
        values = await _recall(services, topic("deleted job", names[0].decode()), str(key))
    else:
        values = await _recall(services, topic("last deleted job", key))
        if not values and project_id is None:
            # Releases up to 1.4 didn't write "last deleted job". Their "deleted job" entries are
            # empty, so they can't be matched with a project.
            values = await _recall(services, topic("deleted job", key))
    deletions = [msgspec.json.decode(value or b"{}", type=Deletion) for value in values]
    return [deletion for deletion in deletions if project_id in {None, deletion.project_id}]


async def _recall(services: Services, about: Topic, key: str | None = None) -> list[bytes]:
    """Return a topic's unexpired values. The time stored with each entry is when it expires."""
    entries = await services.store.recall([about], services.clock.now_us(), key=key)
    return [value for _, _, value in entries]
