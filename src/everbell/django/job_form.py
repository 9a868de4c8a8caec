"""The form of a job in Django's admin."""

from __future__ import annotations

from typing import Any, NamedTuple

from django import forms

from everbell.client.errors import Invalid
from everbell.client.records import Job as Record
from everbell.client.records import Preview, Slot
from everbell.client.sync.client import Client
from everbell.django.job_facts import (
    TASKS_STILL_RUN,
    argument_problem,
    can_be_switched,
    is_stopped,
    is_unscheduled_task,
    task_of,
)
from everbell.django.models import Job
from everbell.django.templatetags.everbell import schedule_words
from everbell.domain.job import OUTPUT_TAG

OVERRIDES = ("times", "interval")
SLOTS = 5


class Explained(NamedTuple):
    """A schedule in words, with its next slots and warnings. ``is_active``: the slots will run."""

    words: str
    slots: tuple[Slot, ...] = ()
    warnings: tuple[str, ...] = ()
    is_active: bool = True


def override_text(record: Record, kind: str) -> str:
    """Return what was typed for a job's override of this kind; "" = it has none, or another."""
    stored_kind, _, text = (record.override or "").partition(" ")
    return text if stored_kind == kind else ""


class JobForm(forms.ModelForm):
    """What people can change. The rest is declared in the code."""

    client: Client

    enabled = forms.BooleanField(required=False)
    notify_on_success = forms.BooleanField(
        required=False,
        help_text="Mail the output of successful runs too, if there is any.",
    )
    override_times = forms.CharField(
        required=False, help_text="Every day at these times, such as 02:00, 14:30:15"
    )
    override_interval = forms.CharField(
        required=False, help_text="MM:SS or HH:MM:SS, such as 05:30"
    )

    class Meta:
        """No field is stored in the project's database."""

        model = Job
        fields = ()

    def __init__(self, *args: Any, instance: Job, **options: Any) -> None:
        super().__init__(*args, instance=instance, **options)
        self.record = instance.record
        self.override = self.record.override
        self.initial |= {
            "enabled": self.record.enabled,
            "notify_on_success": OUTPUT_TAG in self.record.tags,
            **{f"override_{kind}": override_text(self.record, kind) for kind in OVERRIDES},
        }
        # The page leaves these fields out. A disabled field keeps its value when the form is saved.
        self.fields["enabled"].disabled = not can_be_switched(self.record)
        for kind in OVERRIDES:
            self.fields[f"override_{kind}"].disabled = is_unscheduled_task(self.record)
        if task_of(self.record) and self.record.enabled:  # otherwise the top of the page says it
            self.fields["enabled"].help_text = TASKS_STILL_RUN

    def clean(self) -> dict[str, Any]:
        """Check an override as Everbell will."""
        if self.errors:  # such as a NUL character; the field is then missing
            return self.cleaned_data
        given = {one: self.cleaned_data[f"override_{one}"] for one in OVERRIDES}
        given = {kind: text for kind, text in given.items() if text}
        if len(given) > 1:
            for kind in given:
                self.add_error(f"override_{kind}", "Give either times or an interval, not both.")
        elif {f"override_{one}" for one in OVERRIDES} & set(self.changed_data):
            self.override = None
            for kind, text in given.items():
                self.override = f"{kind} {text}"
                if problem := argument_problem(self.record) or self._schedule_problem():
                    self.add_error(f"override_{kind}", problem)
                    self.override = self.record.override
        return self.cleaned_data

    def _schedule_problem(self) -> str:
        """Return why Everbell refuses the override; "" = it is valid."""
        try:
            self._preview()
        except Invalid as error:
            return f"{error.message} ({error.hint})" if error.hint else error.message
        return ""

    def explain(self) -> Explained | None:
        """Explain the schedule that is used after saving the form; None = there is none."""
        schedule = self.override or self.record.schedule
        if schedule is None:
            return None
        preview = self._preview()
        is_active = self.record.enabled and not is_stopped(self.record)
        words = schedule_words(self.record, schedule)
        return Explained(words, preview.next, preview.warnings, is_active)

    def _preview(self) -> Preview:
        """Return the next slots. Raises Invalid."""
        record = self.record
        return self.client.schedules.preview(
            self.override or record.schedule or "",
            timezone=record.timezone,
            n=SLOTS,
            # Intervals count from here, also those of a new override.
            start_at=record.start_at or record.created_at,
            end_at=record.end_at,
            exclude=record.exclude,
            dst=record.dst,
            week_start=record.week_start,
            on_day_off=record.on_day_off,
        )

    def save_to_everbell(self) -> None:
        """Store the changes. Raises ClientError."""
        record, given = self.record, self.cleaned_data
        patch: dict[str, Any] = {}
        if self.override != record.override:
            patch["override"] = self.override
        if given["enabled"] != record.enabled:
            patch["enabled"] = given["enabled"]
        if given["notify_on_success"] != (OUTPUT_TAG in record.tags):
            tags = [tag for tag in record.tags if tag != OUTPUT_TAG]
            patch["tags"] = [*tags, OUTPUT_TAG] if given["notify_on_success"] else tags
        if patch:
            self.client.jobs.change(record, patch, if_match=record.etag)
