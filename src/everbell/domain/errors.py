"""Every error that Everbell raises on purpose.

::

    EverbellError
    |-- UserError                invalid input: what, where, why and what to do next
    |   |-- ScheduleError        an invalid schedule (with position and hint)
    |   |-- ValidationError      one or more invalid fields
    |   |-- NotFoundError        no such project, job, run, credential, node or hold
    |   |-- ConflictError        the name is taken, the version is outdated, or the state forbids it
    |   |-- AuthenticationError  a missing, wrong, revoked or expired key
    |   |-- ForbiddenError       the key's scopes or project don't allow it
    |   |-- LimitError           larger, longer or more than allowed
    |   `-- ConfigError          an invalid configuration key or file
    |       `-- DatabaseMissing  the configured database doesn't exist
    |-- StoreError
    |   |-- StoreUnavailable     nothing was done, try again (locked, full, disconnected)
    |   |-- StoreConflict        another request was faster: read again
    |   |-- StoreCorrupt         the data can't be trusted: restore a backup
    |   `-- StoreUnknownOutcome  the reply was lost: read again by key
    |-- ContentRefused           the database won't store these values; also one of the above
    |   |-- UnstorableValue      a ValidationError: an invalid character, or too large
    |   `-- RequestTooLarge      a StoreUnavailable: a smaller batch may work
    |-- RefusedError             an executor must not do this (address, interpreter, limits)
    |   `-- MissingOnNode        this node lacks something that another node may have
    |       `-- MissingInProcess this process lacks a program or the right to change the user
    `-- Bug                      an internal error: stop the node
"""

from typing import Self

from everbell.domain.hint_codes import HintCode, not_on_pages, restated
from everbell.domain.messages import Do, Message, Written, as_text

OLDER_NODE = "older_node"
"""The code of a problem with something that a live node of an earlier release can't read."""
JOB_DELETED = "deleted"
"""The code of the problem that explains a missing job with its deletion."""


class EverbellError(Exception):
    """Base of all errors raised on purpose. Programs can rely on ``code``, which never changes.

    ``message`` and ``hint`` are the plain texts of ``statement`` and ``advice``, whose commands and
    times are values. Pass on the latter two.
    """

    code = "internal"
    status = 500

    def __init__(self, message: Written, *, hint: Written = "") -> None:
        self.statement = as_text(message)
        self.advice = as_text(hint)
        super().__init__(self.message)

    @property
    def message(self) -> str:
        """What is wrong."""
        return str(self.statement)

    @property
    def hint(self) -> str:
        """What to do next; "" = the error has no hint."""
        return str(self.advice)


class FieldProblem:
    """An invalid field: where (JSON pointer), what, and what to do.

    ``wanted_start`` is that of the ``ScheduleError`` that caused the problem. It isn't serialized.
    """

    __slots__ = ("code", "hint", "message", "pointer", "wanted_start")

    def __init__(
        self,
        pointer: str,
        message: Written,
        *,
        hint: Written = "",
        code: str = "invalid",
        wanted_start: str = "",
    ) -> None:
        self.pointer = pointer
        self.message = as_text(message)
        self.hint = as_text(hint)
        self.code = code
        self.wanted_start = wanted_start


class UserError(EverbellError):
    """Input that can't be accepted. Nothing was changed."""

    code = "bad_request"
    status = 400

    def __init__(
        self,
        message: Written,
        *,
        hint: Written = "",
        problems: tuple[FieldProblem, ...] = (),
        suggestions: tuple[str, ...] = (),
    ) -> None:
        super().__init__(message, hint=hint)
        self.problems = problems
        self.suggestions = suggestions

    @classmethod
    def of(cls, *problems: FieldProblem) -> Self:
        """Return an error that names each field, with the message and hint of the first one."""
        first = problems[0]
        return cls(t"{first.pointer} {first.message}", hint=first.hint, problems=problems)


class ScheduleError(UserError):
    """An invalid schedule, with the position of the first wrong character."""

    code = "invalid_schedule"
    status = 422
    wanted_start = ""
    """If the schedule only lacks a start, the day to give, such as "the first day"."""

    def __init__(self, message: Written, *, text: str, position: int, hint: Written = "") -> None:
        super().__init__(message, hint=hint)
        self.text = text
        self.position = position

    def __str__(self) -> str:
        """Show the message, the text with a caret under the position, and the hint."""
        lines = [self.message, f"  {self.text}", "  " + " " * self.position + "^"]
        if self.hint:
            lines.append(f"hint: {self.hint}")
        return "\n".join(lines)


class ValidationError(UserError):
    """One or more fields are invalid. In an HTTP response, ``errors`` names each."""

    code = "validation_failed"
    status = 422


class SecretRefused(ValidationError):
    """A job refers to a secret that it can't get; ``name`` is the first such secret."""

    def __init__(self, name: str, problems: tuple[FieldProblem, ...]) -> None:
        super().__init__(problems[0].message, hint=problems[0].hint, problems=problems)
        self.name = name


class NotFoundError(UserError):
    """The record does not exist, or this credential may not see it."""

    code = "not_found"
    status = 404


class ConflictError(UserError):
    """The name is taken, the version is outdated, or the state forbids it."""

    code = "conflict"
    status = 409


class NameTaken(ConflictError):
    """The project already has a job with this name."""


class MadeKeysRemain(ConflictError):
    """The person or key was removed, but API keys that they made still work and need a choice."""

    code = "made_keys_remain"


class AuthenticationError(UserError):
    """The credential is missing, wrong, revoked or expired."""

    code = "unauthenticated"
    status = 401


class WrongKey(AuthenticationError):
    """The key or its secret is wrong. The hint is about the headers of the API."""


class ForbiddenError(UserError):
    """The credential is valid, but its scopes don't allow this."""

    code = "forbidden"
    status = 403


class LimitError(UserError):
    """Larger, longer or more than the configured limit."""

    code = "limit_exceeded"
    status = 413


class ConfigError(UserError):
    """A configuration key, value or file is invalid."""

    code = "invalid_config"
    status = 422


class DatabaseMissing(ConfigError):
    """The configured database does not exist: it was never created, or was moved or deleted."""

    code = "database_missing"


class DatabaseOutdated(ConfigError):
    """The database has the tables of an older version, and this request must not upgrade them."""

    code = "database_outdated"


class StoreError(EverbellError):
    """The database could not complete an operation."""

    code = "store_error"
    status = 503


class StoreUnavailable(StoreError):
    """Nothing was done; the same call may work later (locked, disk full, connection lost)."""

    code = "store_unavailable"


class OlderDump(StoreUnavailable):
    """The database was restored under a running node, and lacks that node's latest work."""


class DiskFull(StoreUnavailable):
    """A write failed for lack of space, or because a quota is used up."""


class NoQuorum(StoreUnavailable):
    """Too few nodes can be reached. The message names no address: anyone may see it."""


class StoreConflict(StoreError):
    """Changed by another request: read again, then decide."""

    code = "store_conflict"
    status = 409


class StoreCorrupt(StoreError):
    """The data or its schema can't be trusted, so the database doesn't open."""

    code = "store_corrupt"
    status = 500


class StoreUnknownOutcome(StoreError):
    """The response was lost, so the operation may have been done. Read again by key."""

    code = "store_unknown_outcome"


class ContentRefused(EverbellError):
    """The database refused a write because of its values or its size, so a repeat won't help.

    An outage, a full disk and missing rights are never this error.
    """


class UnstorableValue(ValidationError, ContentRefused):
    """A text has a character that the database can't store, or a value is too large for it."""


class RequestTooLarge(StoreUnavailable, ContentRefused):
    """A server refused the size of a request. A caller that can't split its batch has to wait."""


class RefusedError(EverbellError):
    """A node must not do this: the run fails and is not retried."""

    code = "refused"
    status = 422


class MissingOnNode(RefusedError):
    """This node lacks a directory, user, program or privilege. Another node may have it."""


class MissingInProcess(MissingOnNode):
    """This process lacks a program or the right to change the user.

    The command line stores jobs too; a node may have another ``PATH`` and other rights.
    """


class Bug(EverbellError):
    """An internal error in Everbell: the node stops."""

    code = "bug"


def invalid_fields_text(count: int) -> str:
    """Return the summary of a ValidationError with this many problems."""
    return "1 field is invalid" if count == 1 else f"{count} fields are invalid"


def too_many_jobs(count: int, max_jobs: int) -> LimitError:
    """Return the error for a project that would have too many jobs."""
    return LimitError(
        f"a project would have {count} jobs",
        hint=f"at most {max_jobs} (setting api.max_jobs); delete some, or use another project",
    )


def too_many_secrets(max_secrets: int) -> LimitError:
    """Return the error for a project that would have too many secrets."""
    message = f"a project would have more than {max_secrets} secrets"
    return LimitError(message, hint="delete those that no job uses, or use another project")


def no_such(kind: str, key: object) -> NotFoundError:
    """Return the error for a record that doesn't exist."""
    return NotFoundError(
        f"no {kind} {key!r}", hint=not_on_pages(t"`{Do(f'{kind} list')}` shows them")
    )


def already_held(scope: str, target_id: int) -> ConflictError:
    """Return the error for a second hold of the same scope."""
    subject = "everything" if scope == "all" else f"{scope} {target_id}"
    return ConflictError(
        f"{subject} is already on hold", hint=not_on_pages(t"`{Do('hold list')}` shows the hold")
    )


def plans_overlap(other_id: int) -> ConflictError:
    """Return the error for two planned holds of one target at the same time."""
    return ConflictError(
        f"this time overlaps the planned hold {other_id}",
        hint=restated(
            t"choose another time, or cancel that plan with `{Do(f'hold release {other_id}')}`",
            "choose another time, or cancel that plan",
            HintCode.CANCEL_PLAN,
            other_id,
        ),
    )


def job_name_taken(name: str) -> ConflictError:
    """Return the error for two jobs of a project with the same name."""
    message = f"the project already has a job named {name!r}"
    return NameTaken(message, hint="choose another name, or change that job")


def project_name_taken(name: str) -> ConflictError:
    """Return the error for two projects with the same name."""
    message = f"a project named {name!r} already exists"
    return ConflictError(message, hint="choose another name")


def job_changed(job_id: int, version: int, expected: int) -> StoreConflict:
    """Return the error for a job that another request changed first."""
    return _reread("job", f"job {job_id} is at version {version}, not {expected}")


def slots_decided(job_id: int) -> StoreConflict:
    """Return the error for a change of slots that a node has decided meanwhile."""
    return _reread("job", f"slots of job {job_id} were decided meanwhile")


def credential_taken() -> ConflictError:
    """Return the error for two credentials with the same key."""
    message = "a credential with this API key or uuid already exists"
    return ConflictError(message, hint="create it again: keys are chosen randomly")


def credential_changed(credential_id: int) -> StoreConflict:
    """Return the error for a credential that another request changed first."""
    return _reread("credential", f"credential {credential_id} was changed by another request")


def project_changed(project_id: int) -> StoreConflict:
    """Return the error for a project that another request changed first."""
    return _reread("project", f"project {project_id} was changed meanwhile")


def _reread(kind: str, message: str) -> StoreConflict:
    return StoreConflict(message, hint=f"read the {kind} again and repeat the change")


def project_in_use() -> ConflictError:
    """Return the error for deleting a project with jobs."""
    return ConflictError("the project still has jobs or alerts", hint="delete them first")


def node_alive(name: str, node_id: str) -> ConflictError:
    """Return the error for removing a live node."""
    message = f"node {name} ({node_id}) is alive"
    return ConflictError(message, hint=(t"stop it first: `{Do('stop')}` on its machine"))


def unreadable_definition() -> ConflictError:
    """Return the error for changing only a part of an unreadable definition."""
    message = "the stored definition of this job can't be read"
    hint = Message(
        t"upgrade Everbell, replace the whole definition with `{Do('apply')}`, or delete the job"
    )
    return ConflictError(message, hint=(hint))


class UsageError(UserError):
    """An option is missing, or two options conflict."""

    code = "usage"
