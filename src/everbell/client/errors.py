"""The errors of the client.

::

    ClientError
    |-- ApiError               an error of the server: code, detail, hint, fields, request_id
    |   |-- BadRequest         400: the request can't be read
    |   |-- Unauthenticated    401: the key is missing, wrong, revoked or expired
    |   |-- Forbidden          403: the key's scopes don't allow it
    |   |-- NotFound           404: not found, or not visible to this key
    |   |-- Conflict           409: the name is taken, or the state forbids it
    |   |-- VersionMismatch    412: it has changed since ``if_match``
    |   |-- TooLarge           413: larger or more than allowed
    |   |-- Invalid            422: invalid fields; ``fields`` lists each
    |   |   `-- InvalidSchedule     with the text and the position in it
    |   |-- RateLimited        429, after all retries; ``retry_after_s``
    |   `-- ServerFailed       5xx, after all retries
    |-- Unreachable            no connection; nothing was sent, unless it is also an AnswerLost
    |-- AnswerLost             sent without a complete response: it may have been done
    |-- AnswerUnreadable       not a response from this API, or from a newer version
    `-- WaitTimeout            the run didn't end in time (also a TimeoutError)

An error that follows a lost response is an ``AnswerLost`` as well as its own class, such as
``Unreachable`` or ``NotFound``. So catch ``AnswerLost`` first.
"""

import functools
from typing import Any

import msgspec


class FieldError(msgspec.Struct, frozen=True, kw_only=True):
    """An invalid field: ``pointer`` is a JSON pointer with the names that were sent."""

    pointer: str = ""
    code: str = ""
    message: str = ""
    hint: str = ""


class Problem(msgspec.Struct, frozen=True, kw_only=True):
    """An error of the server (RFC 9457). Programs can rely on ``code``."""

    type: str = "about:blank"
    title: str = ""
    status: int = 0
    code: str = ""
    detail: str = ""
    hint: str = ""
    instance: str = ""
    request_id: str = ""
    success: bool = False
    errors: tuple[FieldError, ...] = ()
    suggestions: tuple[str, ...] = ()
    position: int | None = None
    text: str | None = None
    parts: dict[str, list[Any]] = {}
    """The commands and times in the texts, for an interface that words them."""


class ClientError(Exception):
    """Base of all errors of this client. ``hint`` says what to do next."""

    def __init__(self, message: str, *, hint: str = "") -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint

    def __str__(self) -> str:
        """Return what happened, and the hint below it."""
        return f"{self.message}\nhint: {self.hint}" if self.hint else self.message


class ApiError(ClientError):
    """An error of the server. ``status`` and ``code`` are for programs, the rest for people."""

    def __init__(self, problem: Problem, retry_after_s: float | None = None) -> None:
        super().__init__(problem.detail or problem.title, hint=problem.hint)
        self.problem = problem
        self.status = problem.status
        self.code = problem.code
        self.fields = problem.errors
        self.suggestions = problem.suggestions
        self.request_id = problem.request_id
        self.retry_after_s = retry_after_s

    def __reduce__(self) -> tuple[Any, ...]:
        """Say how to copy the error, which a process pool does to pass it on."""
        return type(self), (self.problem, self.retry_after_s), vars(self)

    @property
    def where(self) -> tuple[str, ...]:
        """JSON pointers of the invalid fields, or the URL if there are none."""
        return tuple(field.pointer for field in self.fields) or (self.problem.instance,)


class BadRequest(ApiError):
    """The request can't be read, or a query parameter is invalid."""


class Unauthenticated(ApiError):
    """The credential is missing, wrong, revoked or expired."""


class Forbidden(ApiError):
    """The credential's scopes don't allow this."""


class NotFound(ApiError):
    """Not found, or not visible to this credential."""


class Conflict(ApiError):
    """The name is taken, or the state forbids it."""


class VersionMismatch(ApiError):
    """Changed by another request: read it again, then decide."""


class TooLarge(ApiError):
    """Larger, longer or more than the server allows."""


class Invalid(ApiError):
    """Invalid fields; ``fields`` lists each. Nothing was done, unless it is also an AnswerLost."""


class InvalidSchedule(Invalid):
    """Invalid schedule; ``position`` is the position of the first wrong character."""

    @property
    def position(self) -> int | None:
        """The number of characters before the first wrong one in ``text``."""
        return self.problem.position

    @property
    def text(self) -> str | None:
        """The schedule text."""
        return self.problem.text


class RateLimited(ApiError):
    """Too many requests, even after waiting; try again after ``retry_after_s``."""


class ServerFailed(ApiError):
    """The server could not complete the request, even after retries."""


class Unreachable(ClientError):
    """No connection could be made. Nothing was sent, unless it is also an AnswerLost."""


class AnswerLost(ClientError):
    """The request was sent, but its response was lost, so it may have been done.

    Catch this class first: the error may also be an ``Unreachable`` or an ``ApiError``.
    """


class AnswerLostAndUnreachable(AnswerLost, Unreachable):
    """A response was lost, and then no connection could be made."""


class AnswerUnreadable(ClientError):
    """The response is not in this API's format."""


class WaitTimeout(ClientError, TimeoutError):
    """The run did not end in time; it continues."""


_BY_STATUS: dict[int, type[ApiError]] = {
    400: BadRequest,
    401: Unauthenticated,
    403: Forbidden,
    404: NotFound,
    409: Conflict,
    412: VersionMismatch,
    413: TooLarge,
    422: Invalid,
    429: RateLimited,
}


def api_error(status: int, raw: bytes, retry_after_s: float | None = None) -> ApiError:
    """Return the error of a response. One that isn't from this API keeps its status."""
    try:
        problem = msgspec.json.decode(raw, type=Problem)
    except msgspec.DecodeError:
        problem = Problem()
    if not problem.code:
        detail = f"the server returned {status}, not in this API's format"
        problem = Problem(status=status, detail=detail, hint="is this an Everbell server?")
    default_kind = ServerFailed if status >= 500 else ApiError
    kind = _BY_STATUS.get(status, default_kind)
    if problem.code == "invalid_schedule":
        kind = InvalidSchedule
    return kind(msgspec.structs.replace(problem, status=status), retry_after_s)


def as_answer_lost(error: ApiError | Unreachable) -> ClientError:
    """Return an error that is an AnswerLost, and has the class and the fields of ``error``."""
    message = f"a response was lost, so the request may have been done: {error.message}"
    # The hint of `error` assumes that nothing was done.
    hint = "check whether the request took effect"
    if isinstance(error, ApiError):
        problem = msgspec.structs.replace(error.problem, detail=message, hint=hint)
        return _lost_error(type(error), problem, error.retry_after_s)
    return AnswerLostAndUnreachable(message, hint=hint)


def _lost_error(kind: type, problem: Problem, retry_after_s: float | None) -> ApiError:
    return _with_answer_lost(kind)(problem, retry_after_s)


@functools.cache
def _with_answer_lost(kind: type) -> type[ApiError]:
    """Return the class that both ``except AnswerLost`` and ``except kind`` catch."""

    def reduce(error: ApiError) -> tuple[Any, ...]:
        # Another process can't find this class by its name.
        return _lost_error, (kind, error.problem, error.retry_after_s), vars(error)

    members = {"__module__": __name__, "__reduce__": reduce}
    return type(f"AnswerLostAnd{kind.__name__}", (AnswerLost, kind), members)
