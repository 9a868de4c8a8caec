"""The form of a job in Django's admin."""

from __future__ import annotations

from typing import Any, NamedTuple

from django import forms

from everbell.client.errors import Invalid
from everbell.client.records import Preview, Slot
from everbell.client.sync.client import Client
from everbell.django.job_list import is_unscheduled_task
from everbell.django.models import Job
from everbell.django.templatetags.everbell import schedule_words
from everbell.domain.job import OUTPUT_TAG

OVERRIDES = ("times", "interval")
SLOTS = 5


class Explained(NamedTuple):
    """A schedule in words, with its next slots and warnings."""

    words: str
    slots: tuple[Slot, ...] = ()
    warnings: tuple[str, ...] = ()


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
        kind, _, text = (self.override or "").partition(" ")
        self.initial |= {
            "enabled": self.record.enabled,
            "notify_on_success": OUTPUT_TAG in self.record.tags,
            **{f"override_{one}": text if one == kind else "" for one in OVERRIDES},
        }
        if is_unscheduled_task(self.record):
            # Its page leaves these out. A disabled field keeps its value when the form is saved.
            for name in ("enabled", "override_times", "override_interval"):
                self.fields[name].disabled = True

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
                try:
                    self._preview()
                except Invalid as error:
                    hint = f" ({error.hint})" if error.hint else ""
                    self.add_error(f"override_{kind}", f"{error.message}{hint}")
                    self.override = self.record.override
        return self.cleaned_data

    def explain(self) -> Explained | None:
        """Explain the schedule that is used after saving the form; None = there is none."""
        schedule = self.override or self.record.schedule
        if schedule is None:
            return None
        preview = self._preview()
        return Explained(schedule_words(self.record, schedule), preview.next, preview.warnings)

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
