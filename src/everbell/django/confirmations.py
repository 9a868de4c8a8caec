"""The questions of use cases (``domain.questions``) in Django's admin.

The API refuses a change that it has doubts about. A page then shows the doubts, with a form that
sends the same fields again and accepts them. If several jobs were selected, those without doubts
have been changed by then, so that form selects only the others.
"""

from collections.abc import Sequence
from typing import NamedTuple, TypeGuard

from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.http import HttpRequest

from everbell.client.errors import ApiError
from everbell.domain.questions import Question
from everbell.domain.record import Record

_ACCEPTED = "accepted"


class Asked(NamedTuple):
    """A question, and the selected job that it is about; None = it is about the whole form."""

    error: ApiError
    job_id: int | None = None


class Confirmation(Record, frozen=True):
    """What the page shows: each question with its doubts, and the form to accept them all."""

    questions: list[tuple[str, list[str]]]
    address: str
    fields: list[tuple[str, str]]

    @property
    def verb(self) -> str:
        """What the form does, such as ``run``. A question begins with it."""
        question, _ = self.questions[0]
        return question.partition(" ")[0]


def is_question(error: Exception) -> TypeGuard[ApiError]:
    """Return whether the API has changed nothing, because it needs a confirmation."""
    return isinstance(error, ApiError) and error.code == Question.code


def accepted_by(request: HttpRequest) -> list[str]:
    """Return the tokens of the doubts that a form accepts."""
    return [token for token in request.POST.getlist(_ACCEPTED) if token.isalnum()]


def confirmation(request: HttpRequest, asked: Sequence[Asked]) -> Confirmation:
    """Return the page for the questions that a form has met."""
    query = request.GET.copy()
    form = request.POST.copy()
    form.pop("csrfmiddlewaretoken", None)
    for question in asked:
        for doubt in question.error.fields:
            form.appendlist(_ACCEPTED, doubt.code)

    job_ids = [str(question.job_id) for question in asked if question.job_id is not None]
    if job_ids and "job" in query:
        query.setlist("job", job_ids)
    if job_ids and ACTION_CHECKBOX_NAME in form:
        form.setlist(ACTION_CHECKBOX_NAME, job_ids)
        form.pop("select_across", None)

    errors = [question.error for question in asked]
    return Confirmation(
        questions=[(error.message, [doubt.message for doubt in error.fields]) for error in errors],
        address=f"{request.path}?{query.urlencode()}" if query else request.path,
        fields=[(name, value) for name, values in form.lists() for value in values],
    )
