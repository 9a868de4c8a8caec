"""The pages of Django's admin that hold and release jobs."""

from functools import partial
from typing import NamedTuple

from django.contrib import messages
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect

from everbell.client.records import Hold
from everbell.client.records import Job as Record
from everbell.client.sync.client import Client
from everbell.django import conf
from everbell.django.base_pages import BasePages, jobs_in_words, names_of, with_client
from everbell.django.client import (
    held_by,
    hold_all,
    list_jobs,
    releasable,
)
from everbell.django.job_facts import is_stopped
from everbell.django.job_list import JobList
from everbell.domain.errors import ConflictError
from everbell.domain.stored_sentences import is_restore_reason

CHOICES = {
    "auto": "Catch up as after an outage: each job's policy for missed runs decides",
    "once": "Run each job that missed runs once, now",
    "each": "Run every missed run now",
    "skip": "Skip them: the jobs continue with their next planned run",
}
"""What can happen to runs that were missed during a hold."""


class _Release(NamedTuple):
    """The holds that a release ends, and how many of their jobs have missed runs."""

    holds: list[Hold]
    late: int

    @property
    def facts(self) -> list[str]:
        """What the form must have shown. The number of late jobs may grow while it is read."""
        facts = [f"hold {hold.id} {hold.created_at.timestamp()}" for hold in self.holds]
        return [*facts, "missed runs"] if self.late else facts

    def hold_of(self, job_id: int) -> Hold | None:
        """Return a job's own hold; None = it has none."""
        return next((hold for hold in self.holds if hold.target_id == job_id), None)


class HoldPages(BasePages):
    """Holds and releases the selected jobs, or all."""

    def has_hold_permission(self, request: HttpRequest) -> bool:
        """Return whether the user can hold and release jobs."""
        return bool(request.user.has_perm("everbell.hold_job"))

    @with_client
    def hold_view(self, request: HttpRequest) -> HttpResponse:
        """Hold the jobs in the query, or all."""
        self._require(self.has_hold_permission(request))
        client = request.everbell
        jobs = self._chosen(request)
        if request.method != "POST":
            context = {"jobs": jobs, "back": self._back(jobs)}
            return self._page(request, "hold", f"Hold {jobs_in_words(jobs)}", **context)
        reason = request.POST.get("reason", "").strip()
        if jobs:
            self._each(request, jobs, "held", partial(client.jobs.hold, reason=reason))
        elif any(hold.scope == "project" for hold in held_by(client)):
            raise ConflictError("all jobs are already on hold", hint="the list of jobs says why")
        else:
            hold_all(client, reason)
            self.message_user(request, "Held: all jobs", messages.SUCCESS)
        return HttpResponseRedirect(self._back(jobs))

    @with_client
    def release_view(self, request: HttpRequest) -> HttpResponse:
        """Release the jobs in the query, or all; the user decides on missed runs."""
        self._require(self.has_hold_permission(request))
        client = request.everbell
        jobs = self._chosen(request)
        planned = _plan_release(client, jobs)
        if not planned.holds:
            self._report_no_hold(request, jobs)
            return HttpResponseRedirect(self._back(jobs))
        missed = request.POST.get("missed")
        was_shown = set(planned.facts) <= set(request.POST.getlist("shown"))
        if missed not in CHOICES or not was_shown:
            context = {
                "choices": CHOICES,
                "default": missed or (None if _is_restored(client) else "auto"),
                "release": planned,
                "is_missing": request.method == "POST" and missed not in CHOICES,
                "has_changed": request.method == "POST" and not was_shown,
                "back": self._back(jobs),
            }
            return self._page(request, "release", f"Release {jobs_in_words(jobs)}", **context)

        if jobs:
            self._release_each(request, jobs, planned, missed)
        else:
            for hold in planned.holds:
                client.holds.release(hold, missed)
            self.message_user(request, "Released: all jobs", messages.SUCCESS)
        return HttpResponseRedirect(self._back(jobs))

    def _with_own_hold(self, request: HttpRequest, jobs: JobList) -> JobList:
        """Return the jobs that have their own hold, and name the others."""
        held = JobList(job for job in jobs if releasable(request.everbell, job.record))
        if others := JobList(job for job in jobs if job not in held):
            self._report_no_hold(request, others)
        return held

    def _report_no_hold(self, request: HttpRequest, jobs: JobList) -> None:
        """Say that these jobs, or with none the project, have no hold to release."""
        subject = names_of(jobs) or "this project"
        lack = "have no hold of their own" if len(jobs) > 1 else "has no hold of its own"
        self.message_user(request, f"Not released: {subject} {lack}.", messages.WARNING)

    def _release_each(
        self, request: HttpRequest, jobs: JobList, planned: _Release, missed: str
    ) -> None:
        """Release the jobs that still have their own hold, and name the others."""
        held = JobList(job for job in jobs if planned.hold_of(job.pk))
        if others := JobList(job for job in jobs if job not in held):
            self._report_no_hold(request, others)

        def release_job(record: Record) -> None:
            request.everbell.holds.release(planned.hold_of(record.id), missed)

        self._each(request, held, "released", release_job)


def _plan_release(client: Client, jobs: JobList) -> _Release:
    """Return what a release of these jobs, or of all, would do now."""
    if jobs:
        records = [job.record for job in jobs]
        holds = [hold for record in records for hold in releasable(client, record)]
    else:
        records = list_jobs(client, ["status", "held_by"])
        holds = releasable(client)
    # A job that another hold keeps decides about its missed runs when that one ends.
    ids = {hold.id for hold in holds}
    freed = [record for record in records if {hold.id for hold in record.held_by} <= ids]
    return _Release(holds, late=sum(map(_has_missed_runs, freed)))


def _has_missed_runs(record: Record) -> bool:
    """Return whether a held job's schedule has a slot that has passed without a run.

    The status can't tell, because its next start may be a retry, which continues during a hold.
    """
    if not record.held_by or is_stopped(record) or record.next_run is None:
        return False
    return record.next_run < conf.local_now()


def _is_restored(client: Client) -> bool:
    """Return whether a restore has held all jobs. Their missed runs may have run already."""
    return any(is_restore_reason(hold.reason) for hold in held_by(client, None))
