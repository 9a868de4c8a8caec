"""The form of a job in Django's admin.

Besides two checkboxes, it edits the job's *override*: a schedule that replaces the one in the code
until it is cleared, such as ``times 02:00, 14:30`` or ``interval 05:30``.

Another user may change the job while the page is open. So the form compares three states:

- ``self.shown`` is what the page showed when it was opened. A hidden field sends it back.
- ``self.record`` is the job as it is stored now.
- ``self.override`` is the override that the job will have after saving; None = none.
"""

from datetime import datetime
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import msgspec
from django import forms
from msgspec.structs import replace

from everbell.client.errors import Invalid
from everbell.client.records import Job as Record
from everbell.client.records import Preview, Slot
from everbell.client.sync.client import Client
from everbell.django.advice import advised
from everbell.django.conf import local_now
from everbell.django.job_facts import (
    TASKS_STILL_RUN,
    UNREADABLE,
    argument_problem,
    can_be_switched,
    is_stopped,
    is_unreadable,
    is_unscheduled_task,
    task_of,
)
from everbell.django.models import Job
from everbell.django.templatetags.everbell import schedule_words
from everbell.domain.database.stored import placeholder
from everbell.domain.errors import ScheduleError
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.jobs.policies import Dst
from everbell.domain.jobs.tags import OUTPUT_TAG, tag_facts, without_tag
from everbell.domain.schedule.base import aware, to_us
from everbell.domain.schedule.explain import mark_slots
from everbell.domain.schedule.own_bounds import split_bounds

OVERRIDES = ("times", "interval")
SLOTS = 5


class Explained(NamedTuple):
    """A schedule in words, with its next slots and warnings."""

    words: str
    slots: tuple[Slot, ...] | None = ()
    """None = they are unknown."""
    warnings: tuple[str, ...] = ()
    is_active: bool = True
    """False = the slots won't run, because the job is disabled or stopped."""


class Shown(msgspec.Struct, frozen=True):
    """What a page has shown of a job. Saving the page changes only what differs from this."""

    enabled: bool
    notify_on_success: bool
    override: str | None

    @classmethod
    def of(cls, record: Record) -> Shown:
        """Return what a page shows of a job now."""
        return cls(record.enabled, tag_facts(record.tags).mails_output, record.override)

    def override_text(self, kind: str) -> str:
        """Return the override without its kind, such as "05:30"; "" = none of this kind is set."""
        stored_kind, _, text = (self.override or "").partition(" ")
        return text if stored_kind == kind else ""

    def text(self) -> str:
        """Return the value of the hidden field."""
        return msgspec.json.encode(self).decode()


class JobForm(forms.ModelForm):
    """What people can change. The rest is declared in the code."""

    client: Client
    data: Any

    opened = forms.CharField(required=False, widget=forms.HiddenInput)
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
        try:
            self.shown = msgspec.json.decode(self.data.get("opened", ""), type=Shown)
        except msgspec.DecodeError:  # the page is being opened, or is from an earlier version
            self.shown = Shown.of(self.record)
        self.initial |= {
            "opened": self.shown.text(),
            "enabled": self.shown.enabled,
            "notify_on_success": self.shown.notify_on_success,
            **{f"override_{kind}": self.shown.override_text(kind) for kind in OVERRIDES},
        }

        # The admin hides the fields that are useless for this job, such as the override of a Django
        # task without a schedule. The browser then sends no value, which would count as a change.
        # A disabled field keeps its value instead.
        self.fields["enabled"].disabled = not can_be_switched(self.record)
        for kind in OVERRIDES:
            self.fields[f"override_{kind}"].disabled = is_unscheduled_task(self.record)
        if task_of(self.record) and self.record.enabled:  # otherwise the top of the page says it
            self.fields["enabled"].help_text = TASKS_STILL_RUN

    def clean(self) -> dict[str, Any]:
        """Check an override as Everbell will."""
        if self.errors:  # such as a NUL character; the field is then missing
            return self.cleaned_data
        texts = {kind: self.cleaned_data[f"override_{kind}"] for kind in OVERRIDES}
        overrides_by_field = {
            f"override_{kind}": f"{kind} {text}" for kind, text in texts.items() if text
        }
        if len(overrides_by_field) > 1:
            for field in overrides_by_field:
                self.add_error(field, "Give either times or an interval, not both.")
        elif any(f"override_{kind}" in self.changed_data for kind in OVERRIDES):
            self.override = next(iter(overrides_by_field.values()), None)
            # The stored override is neither the one that the user saw, nor the one that they want.
            if self.record.override not in {self.shown.override, self.override}:
                self._refuse_outdated_override()
            for field in overrides_by_field:
                # Planned runs get no extra arguments, so a function that needs some would fail.
                problem = argument_problem(self.record) or self._schedule_problem()
                if problem:
                    self.add_error(field, problem)
                    self.override = self.record.override
        return self.cleaned_data

    def _refuse_outdated_override(self) -> None:
        """Report that another request has changed the override too. Saving again replaces it."""
        current = f"is now “{self.record.override}”" if self.record.override else "was removed"
        self.add_error(
            None,
            f"Not saved: the override {current}, after you opened this page. To replace that with"
            " what you see here, save again.",
        )
        # The page with this error counts as having shown the stored override.
        self.data = self.data.copy()
        self.data["opened"] = replace(self.shown, override=self.record.override).text()

    def _schedule_problem(self) -> str:
        """Return why Everbell refuses the override; "" = it is valid."""
        try:
            self._preview()
        except Invalid as error:
            hint = f" ({advised(error.hint)})" if error.hint else ""
            return (advised(error.message) + hint).replace("``", "`")  # forms show plain text
        return ""

    def explain(self) -> Explained | None:
        """Explain the schedule that is used after saving the form; None = there is none."""
        schedule = self.override or self.record.schedule
        if schedule is None:
            return Explained(UNREADABLE, slots=None) if is_unreadable(self.record) else None
        words = schedule_words(self.record, schedule)
        try:
            preview = self._preview()
            slots = self._slots(preview)
        except (Invalid, ScheduleError) as error:  # such as a schedule of a later release
            return Explained(words, slots=None, warnings=(error.message,))
        is_active = not is_stopped(self.record)
        return Explained(words, slots, preview.warnings, is_active)

    def _slots(self, preview: Preview) -> tuple[Slot, ...]:
        """Return the next slots after saving the form. Raises Invalid, ScheduleError."""
        if self.override == self.record.override:
            # The schedule stays, so ask for the job's real slots. A preview doesn't know where its
            # intervals count from, its jitter, or the value that `H` has in its cron expression.
            return tuple(self.client.jobs.next(self.record, n=SLOTS))
        if split_bounds(self.record.schedule).has_bounds:
            return _bounded_slots(self.record, self.override)
        return preview.next

    def _preview(self) -> Preview:
        """Ask the API for a preview of the schedule after saving the form. Raises Invalid."""
        record = self.record
        return self.client.schedules.preview(
            self.override or split_bounds(record.schedule).times,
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
        record = self.record
        patch: dict[str, Any] = {}
        if self.override != record.override:
            patch["override"] = self.override
        if "enabled" in self.changed_data:
            patch["enabled"] = self.cleaned_data["enabled"]
        if "notify_on_success" in self.changed_data:
            tags = without_tag(record.tags, OUTPUT_TAG)
            if self.cleaned_data["notify_on_success"]:
                tags.append(OUTPUT_TAG)
            patch["tags"] = tags
        if patch:
            self.client.jobs.change(record, patch, if_match=record.etag)


def _bounded_slots(record: Record, override: str | None) -> tuple[Slot, ...]:
    """Return the next slots of a job whose schedule has its own bounds. Raises ScheduleError.

    ``schedules(function).set(...)`` can store a schedule such as ``daily at 08:00 until
    2027-03-31``, and that end also applies to an override. The API's preview can't parse
    ``starting`` and ``until``, so the slots are computed here.
    """
    definition = replace(
        placeholder(record.name),
        schedule=record.schedule,
        override=override,
        timezone=record.timezone,
        start_us=_optional_us(record.start_at),
        end_us=_optional_us(record.end_at),
        anchor_us=_optional_us(record.anchor_at),
        jitter_s=record.jitter,
        exclude=record.exclude,
        dst=msgspec.convert(record.dst, Dst, from_attributes=True),
        week_start=record.week_start,
        on_day_off=record.on_day_off,
    )
    schedule = compile_schedule(definition, record.uuid, to_us(record.created_at))
    if schedule is None:
        return ()
    slots = mark_slots(schedule, schedule.slots_us(to_us(local_now()), SLOTS))
    return tuple(Slot(at=aware(slot.at_us, ZoneInfo("UTC")), note=str(slot.note)) for slot in slots)


def _optional_us(at: datetime | None) -> int | None:
    return None if at is None else to_us(at)
