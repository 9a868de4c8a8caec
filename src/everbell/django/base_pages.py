"""What all pages of the jobs in Django's admin share: the client, errors, questions and links."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial, wraps
from html import unescape
from typing import Any

from django.contrib import admin, messages
from django.core.exceptions import PermissionDenied
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseRedirect
from django.template.response import TemplateResponse
from django.urls import reverse
from django.utils.html import strip_tags
from django.utils.http import urlencode
from django.utils.safestring import SafeData

from everbell.client.errors import ApiError, ClientError, NotFound
from everbell.client.records import Job as Record
from everbell.client.records import NotifyAction
from everbell.django import conf, sent_forms
from everbell.django.advice import advised, with_code
from everbell.django.client import (
    connect,
)
from everbell.django.confirmations import (
    Asked,
    Confirmation,
    accepted_by,
    confirmation,
    is_question,
)
from everbell.django.job_list import JobList, as_model
from everbell.django.models import Job
from everbell.django.sent_forms import Outcome
from everbell.domain import start_advice
from everbell.domain.errors import (
    ConflictError,
    DatabaseMissing,
    EverbellError,
    LimitError,
    NotFoundError,
)
from everbell.domain.run import RunKey
from everbell.usecases.sent_forms import already_sent

View = Callable[..., HttpResponse]


@dataclass
class _Notes:
    """What a view has to tell the user. It is ``request.everbell_notes``."""

    messages: list[tuple[int, str]] = field(default_factory=list)
    asked: list[Asked] = field(default_factory=list)


def with_client(view: View) -> View:
    """Open Everbell for a view, as ``request.everbell``, and show its errors and questions.

    A form that is sent twice reaches the view only once.
    """

    @wraps(view)
    def opened(self: BasePages, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        if not self.has_view_permission(request):
            raise PermissionDenied
        request.everbell_notes = _Notes()
        respond = partial(self._respond, request, partial(view, self, request, *args, **kwargs))
        try:
            if "csrfmiddlewaretoken" in request.POST:
                return self._respond_once(request, respond)
            return respond()
        except (ClientError, EverbellError) as error:
            return self.show_problem(request, error)

    return opened


class BasePages(admin.ModelAdmin):
    """Jobs are read and changed through ``request.everbell``, which each view opens."""

    def _respond(self, request: HttpRequest, view: View) -> HttpResponse:
        """Return the response of a view, or the page for the questions that it has met."""
        asked = request.everbell_notes.asked

        def warn(text: str) -> None:
            self.message_user(request, advised(text), messages.WARNING)

        user = request.user.get_username()
        changes = request.method == "POST"
        accepted = accepted_by(request) if changes else None
        try:
            with connect(user, changes=changes, warn=warn, accepted=accepted) as request.everbell:
                response = view()
        except (ClientError, EverbellError) as error:
            if not is_question(error):
                return self.show_problem(request, error)
            asked.append(Asked(error))
        else:
            if not asked:
                return response
        return self._ask(request, confirmation(request, asked))

    def _respond_once(self, request: HttpRequest, respond: View) -> HttpResponse:
        claimed = sent_forms.claim(request)
        if isinstance(claimed, Outcome):
            return self._repeated(request, claimed)
        outcome = Outcome()
        try:
            response = respond()
        except PermissionDenied, Http404:
            outcome = Outcome(is_unchanged=True)
            raise
        else:
            outcome = _outcome(request, response)
            return response
        finally:
            sent_forms.record(claimed, outcome)

    def _repeated(self, request: HttpRequest, first: Outcome) -> HttpResponse:
        """Respond as to the first request, whose response a double click discards."""
        for level, text in first.messages:
            self.message_user(request, f"Already sent: {text}", level)
        if first.confirmation:
            return self._ask(request, first.confirmation)
        if first.location:
            return HttpResponseRedirect(first.location)
        raise already_sent()

    def _ask(self, request: HttpRequest, asked: Confirmation) -> HttpResponse:
        job_ids = _job_ids_in_address(request)
        back = self._url("change", job_ids[0]) if len(job_ids) == 1 else self._url("changelist")
        context = {"confirmation": asked, "back": back}
        return self._page(request, "confirm", "Are you sure?", **context)

    def message_user(
        self,
        request: HttpRequest,
        message: str,
        level: int = messages.INFO,
        *args: Any,
        **kwargs: Any,
    ) -> None:
        """Show a message on the next page, and keep it for a repetition of the form."""
        is_html = isinstance(message, SafeData)
        text = unescape(strip_tags(message)) if is_html else str(message)
        if notes := getattr(request, "everbell_notes", None):
            notes.messages.append((level, text))
        shown = message if is_html else with_code(text)
        super().message_user(request, shown, level, *args, **kwargs)

    def get_object(self, request: HttpRequest, object_id: str, _: Any = None) -> Job | None:
        """Return a job of this project by its id."""
        try:
            record = request.everbell.jobs.get(int(object_id), include=["status", "held_by"])
        except ValueError, NotFound:
            return None
        if record.project != conf.named().project or isinstance(record.action, NotifyAction):
            return None
        return as_model(record)

    def _each(
        self, request: HttpRequest, jobs: JobList, done: str, change: Callable[[Record], Any]
    ) -> JobList:
        """Change each job and say so; return those that were changed.

        If one can't be changed, or needs a confirmation, this continues with the others.
        """
        changed = JobList()
        for job in jobs:
            try:
                change(job.record)
            except ApiError as error:
                if is_question(error):
                    request.everbell_notes.asked.append(Asked(error, job.pk))
                else:
                    text = f"`{job}`: {advised(error.message)}"
                    self.message_user(request, text, messages.ERROR)
            else:
                self.log_change(request, job, done.capitalize())
                changed.append(job)
        if changed:
            text = f"{done.capitalize()}: {names_of(changed)}"
            self.message_user(request, text, messages.SUCCESS)
        return changed

    def show_problem(
        self, request: HttpRequest, error: ClientError | EverbellError
    ) -> HttpResponse:
        """Show an error of Everbell, such as a missing database."""
        advice = error.advice if isinstance(error, EverbellError) else error.hint
        # The admin has no field for a start, which an override may need.
        hint = start_advice.reworded(advised(advice), start_advice.IN_PYTHON)
        title = "The jobs are unavailable"
        status = 503
        if isinstance(error, DatabaseMissing):
            hint = "Create it with ``manage.py migrate``."
        refusals = ApiError | NotFoundError | ConflictError | LimitError
        if isinstance(error, refusals) and error.status < 500:
            title = "This is not possible"
            status = error.status
        response = self._page(request, "problem", title, error=error, hint=hint)
        response.status_code = status
        return response

    def _page(self, request: HttpRequest, name: str, title: str, **context: Any) -> HttpResponse:
        request.current_app = self.admin_site.name
        context |= {
            **self.admin_site.each_context(request),
            "title": title,
            "original": title,  # the end of the breadcrumbs
            "opts": self.opts,
            "media": self.media,
            "has_view_permission": True,
        }
        return TemplateResponse(request, f"admin/everbell/job/{name}.html", context)

    def _job(self, request: HttpRequest, job_id: int | str) -> Job:
        job = self.get_object(request, str(job_id))
        if job is None:
            raise Http404(f"no job {job_id}")
        return job

    def _chosen(self, request: HttpRequest) -> JobList:
        return JobList(self._job(request, job_id) for job_id in request.GET.getlist("job"))

    def _url(self, page: str, *args: Any, jobs: Iterable[Job] = ()) -> str:
        name = f"admin:everbell_job_{page}"
        url = reverse(name, args=args, current_app=self.admin_site.name)
        query = urlencode({"job": [job.pk for job in jobs]}, doseq=True)
        return f"{url}?{query}" if query else url

    def _back(self, jobs: JobList) -> str:
        return self._url("change", jobs[0].pk) if len(jobs) == 1 else self._url("changelist")

    def _require(self, allowed: bool) -> None:
        if not allowed:
            raise PermissionDenied


def _job_ids_in_address(request: HttpRequest) -> list[int | str]:
    """Return the ids of the jobs that the address of a form names."""
    named = request.resolver_match.kwargs
    if "run_id" in named:
        return [RunKey.parse(named["run_id"]).job_id]
    job_id = named.get("job_id") or named.get("object_id")
    return [job_id] if job_id else request.GET.getlist("job")


def _outcome(request: HttpRequest, response: HttpResponse) -> Outcome:
    notes: _Notes = request.everbell_notes
    location = response.get("location", "")
    # Every change ends with a redirect or a question, unless the database fails in its middle.
    return Outcome(
        location=location,
        confirmation=confirmation(request, notes.asked) if notes.asked else None,
        messages=tuple(notes.messages),
        is_unchanged=not (location or notes.asked) and response.status_code < 500,
    )


def names_of(jobs: Sequence[Job]) -> str:
    """Return the names of a few jobs for a message, or the number of many."""
    return f"{len(jobs)} jobs" if len(jobs) > 3 else ", ".join(map(str, jobs))


def jobs_in_words(jobs: JobList) -> str:
    """Return the selected jobs for a title; none stands for all."""
    if not jobs:
        return "all jobs"
    if len(jobs) == 1:
        return str(jobs[0])
    return f"{len(jobs)} jobs"
