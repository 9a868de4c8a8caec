"""Runs the job of a row with a solar schedule that was imported from django-celery-beat."""

from functools import partial
from typing import Any

lazy from celery import schedules

from everbell.core.attempts.functions import context
from everbell.django import calls, celery_rows
from everbell.domain.times import US
from everbell.integrations.host import Host
lazy from everbell.integrations.celery.due import AskedSchedule


def run_solar_task(app: Host, /, *call: Any, solar: list[Any], is_extra: bool = False) -> Any:
    """Do ``run_celery_task(*call)`` if the sun's event is due; ``solar`` is event and place.

    The runner supplies ``app``, and the job the other arguments.
    """
    schedule = schedules.solar(*solar, app=celery_rows.application())
    # Each run asks again, because a new import can change the place at any time.
    slot = context().slot
    asked = AskedSchedule(app, schedule, slot, round(slot.timestamp() * US))
    return asked.send_if_due(partial(calls.run_celery_task, *call), is_extra=is_extra)
