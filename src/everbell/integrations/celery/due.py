"""Asks a Celery schedule that has no equivalent in Everbell whether it is due, as beat does.

Beat calls ``is_due(last_run_at)``, which also says when to ask next. Here a job's runs do that, and
one that sends nothing is skipped. The job is planned for each minute. If the schedule wants to be
asked before the next minute, a run queues an *extra* run for that time.

What beat keeps in its file is in Everbell's database. The job's runs don't overlap, so only one
node at a time uses it.
"""

from collections.abc import Callable
from datetime import datetime
from typing import Any

import msgspec
from msgspec.structs import replace

from everbell.core.attempts.functions import Skip, context
from everbell.domain import meta_keys
from everbell.domain.job import Job
from everbell.domain.record import Record
from everbell.domain.run import NewRun, RunKey
from everbell.domain.run_input import RunInput, encode_input
from everbell.domain.runs.keys import is_of_slot
from everbell.domain.times import MINUTE_US, US
from everbell.integrations.host import Host
from everbell.ports.observer import Change
from everbell.usecases.ids import short_id
from everbell.usecases.jobs import jobs

_GAP_US = 1 * US
"""The least time between an extra run and its neighbors, so that they don't overlap."""
_LONGEST_WAIT_S = 366 * 86_400


class _State(Record, frozen=True):
    """What is stored between the runs of a job."""

    last_run_at: datetime
    asked_us: int = 0
    ask_again_us: int = 0
    sending_work: str = ""
    """The ``work_id`` of the run that has found the entry due, until it has sent it. Its retries
    must not ask again."""


class AskedSchedule:
    """One of Celery's schedule objects, for the job of ``app`` that calls ``send_if_due``.

    ``first_run_at`` is the ``last_run_at`` of an entry that was never sent. An answer from before
    ``loaded_us`` may come from other code, so the schedule is asked again, as at beat's start.
    """

    def __init__(self, app: Host, schedule: Any, first_run_at: datetime, loaded_us: int) -> None:
        self._app = app
        self._schedule = schedule
        self._first_run_at = first_run_at
        self._loaded_us = loaded_us

    def send_if_due[T](self, send: Callable[[], T], *, is_extra: bool) -> T:
        """Call ``send`` and return its result, or raise Skip. Call it in the thread of a run."""
        run = context()
        if not is_extra and not is_of_slot(RunKey.parse(run.run_id)):
            return send()  # a person has started the job
        services = self._app.services
        job = self._app.call(jobs.find(services, self._app.actor, run.job, run.project))
        if is_extra and not job.enabled:
            raise Skip
        state = self._read(job)
        if state.sending_work != run.work_id and self._is_time_to_ask(state):
            state = self._ask(state, run.work_id)
            self._write(job, state)
        if state.sending_work != run.work_id:
            self._app.call(self._queue_extra_run(job, state))
            raise Skip
        result = send()
        self._write(job, replace(state, sending_work=""))
        self._app.call(self._queue_extra_run(job, state))
        return result

    def _is_time_to_ask(self, state: _State) -> bool:
        # Some schedules always say "due", and rely on the time until the next question.
        is_outdated = state.asked_us < self._loaded_us
        return is_outdated or state.ask_again_us <= self._now_us()

    def _ask(self, state: _State, work_id: str) -> _State:
        """Return the state after the schedule's answer. Raises what the schedule raises."""
        last_run_at = state.last_run_at
        zone = self._schedule.now().tzinfo
        if zone is not None and last_run_at.tzinfo is not None:
            last_run_at = last_run_at.astimezone(zone)  # the stored form has only an offset
        is_due, wait_s = self._schedule.is_due(last_run_at)
        if not isinstance(wait_s, int | float):
            wait_s = MINUTE_US / US
        now_us = self._now_us()
        wait_us = round(max(0, min(wait_s, _LONGEST_WAIT_S)) * US)
        state = replace(state, asked_us=now_us, ask_again_us=now_us + wait_us)
        if not is_due:
            return state
        return replace(state, last_run_at=self._schedule.now(), sending_work=work_id)

    async def _queue_extra_run(self, job: Job, state: _State) -> None:
        """Queue a run for the next question, unless the next minute's run comes in time."""
        now_us = self._now_us()
        due_us = max(state.ask_again_us, now_us + _GAP_US)
        next_minute_us = (now_us // MINUTE_US + 1) * MINUTE_US
        if due_us + _GAP_US > next_minute_us:
            return
        services = self._app.services
        run = NewRun(
            key=RunKey(due_us, job.id, short_id(services.entropy)),
            project_id=job.project_id,
            version=job.version,
            trigger="manual",
            due_us=due_us,
            input=encode_input(RunInput(kwargs={"is_extra": True})),
        )
        await services.store.enqueue(run, now_us)
        services.signals.changed(Change())

    def _read(self, job: Job) -> _State:
        key = meta_keys.celery_entry(job.uuid)
        text = self._app.call(self._app.services.store.read_current_meta(key))
        if not text:
            return _State(last_run_at=self._first_run_at)
        return msgspec.json.decode(text, type=_State)

    def _write(self, job: Job, state: _State) -> None:
        # A library's subclass of datetime, such as pendulum's, is encoded by the hook.
        text = msgspec.json.encode(state, enc_hook=datetime.isoformat).decode()
        key = meta_keys.celery_entry(job.uuid)
        self._app.call(self._app.services.store.overwrite_meta(key, text))

    def _now_us(self) -> int:
        return self._app.services.clock.now_us()
