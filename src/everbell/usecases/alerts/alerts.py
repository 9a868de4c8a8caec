"""Reports runs that are late, long or skipped, and stalled jobs; calls an outside monitor."""

from __future__ import annotations

import contextlib
import itertools
import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from functools import partial

from msgspec.structs import replace

from everbell.core.alerts.alerts import enqueue, is_first_late, messages, read_alerts, runs_before
from everbell.core.alerts.spells import Spells
from everbell.core.health.health import Examiner
from everbell.domain.alerts.alerts import (
    LATE_US,
    AlertEvent,
    is_crowded_out,
    reported_scope,
    reports,
)
from everbell.domain.cluster.formats import oldest_format, without_new_choices
from everbell.domain.errors import ConflictError, NotFoundError, RefusedError, StoreError, UserError
from everbell.domain.job import NEW_ALERT_ON, US, AlertOn, Definition, Job, NotifyAction
from everbell.domain.jobs.action_rules import alert_problems
from everbell.domain.ledger.marks import planned_us
from everbell.domain.run import PLANNED, UNFINISHED, Run, RunKey
from everbell.domain.runs.keys import is_later
from everbell.domain.runs.run_rules import may_plan
from everbell.ports.store import JobFilter, Page, RunFilter, Store
from everbell.shapes.job import Draft
from everbell.usecases.alerts import health_alerts
from everbell.usecases.alerts.undelivered import report_again
from everbell.usecases.context import MACHINES, Actor, Services
from everbell.usecases.health import late_work
from everbell.usecases.health.long_runs import long_runs
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.run_state import last_error
from everbell.usecases.projects import projects

log = logging.getLogger(__name__)

OF_SETTINGS = "mail-from-settings"
"""The name of the alert for ``notifications.to``."""
PERIOD_S = 60.0
ON_TIME_US = late_work.ON_TIME_US
SKIPPED_US = 180 * US
"""Skipped runs are reported if they were planned at most this long ago."""
ON_TIME = 10
"""After this many runs without a skip, the next skipped run is reported again."""
CHECKED = 1000
"""Maximum runs that are checked at once."""
CONFIRM_S = health_alerts.CONFIRM_S
STOPPED_EVERY = 5
"""Parked and quarantined jobs are searched in one of this many checks."""

Search = Callable[[Store, int, Sequence[Job]], Awaitable[list[Run]]]


async def watch(
    services: Services,
    is_ready: Callable[[], bool],
    ping: Callable[[], Awaitable[None]] | None,
    *,
    boundary: Callable[[str], AbstractContextManager[object]] = contextlib.nullcontext,
) -> None:
    """Check every minute until cancelled. ``ping`` is called while jobs are started on time.

    Each step runs inside ``boundary``, which receives the step's purpose. An unexpected error ends
    the checks, unless the boundary handles it.
    """

    @contextlib.contextmanager
    def step(purpose: str) -> Iterator[None]:
        with boundary(purpose):
            try:
                yield
            except StoreError as error:
                log.debug("can't %s, retrying: %s", purpose, error)

    is_alert_synced = False
    after_stalled = 0
    after_failing = 0
    for number in itertools.count():
        if not is_alert_synced:
            with boundary("create the alert for notifications.to"):
                is_alert_synced = await _try_to_sync(services)
        if number % STOPPED_EVERY == 0:
            with step("check the parked jobs for alerts"):
                await health_alerts.keep_stopped_in_view(services.store, services.clock.now_us())
        with step("call the monitor"):
            if ping is not None and is_ready() and await starts_on_time(services):
                await ping()
        with step("check the runs for alerts"):
            await report_runs(services)
        with step("repeat the messages that didn't arrive"):
            await report_again(services)
        with step("check for stalled jobs"):
            after_stalled = await report_stalls(services, after_stalled)
        with step("check the failing jobs for alerts"):
            after_failing = await health_alerts.check_failing(services, after_failing)
        await services.clock.sleep(PERIOD_S)


async def _try_to_sync(services: Services) -> bool:
    """Keep the alert for ``notifications.to``, or log why not; return False to be called again."""
    try:
        await sync_configured_alert(services)
    except StoreError as error:
        log.warning("can't create the alert for notifications.to, retrying: %s", error)
        return False
    except UserError as error:  # the settings stay the same until the node restarts
        log.warning("can't create the alert for notifications.to: %s", error)
    return True


async def sync_configured_alert(services: Services) -> None:
    """Keep the alert for ``notifications.to``. Raises StoreError and UserError."""
    action = NotifyAction(to=services.settings.notifications.to)
    about = "Created from the setting notifications.to."
    await keep_alert(services, Definition(name=OF_SETTINGS, action=action, description=about))


async def keep_alert(
    services: Services, wanted: Definition, owner: str = projects.DEFAULT_PROJECT
) -> None:
    """Create an alert of a project, or change its addresses; without addresses, disable it.

    Addresses that this node can't use are logged and left out. Several nodes may do this at the
    same time. Raises StoreError, and UserError, for example if no address is usable.
    """
    assert isinstance(wanted.action, NotifyAction)
    configured = wanted.action.to
    # Without a usable address, the alert must not be disabled: saving it raises the error.
    to = _usable_addresses(services, wanted.name, configured) or configured
    wanted = replace(wanted, action=replace(wanted.action, to=to))
    try:
        project = await services.store.get_project(owner)
    except NotFoundError:
        if not to:
            return
        project = await projects.default(services, MACHINES)
    where = JobFilter(project_ids=(project.id,), name=wanted.name, notifies=True)
    stored_alerts, _ = await services.store.list_jobs(where, Page())
    if not stored_alerts and to:
        with contextlib.suppress(ConflictError):
            await jobs.create(services, MACHINES, [Draft(definition=wanted, project=project.id)])
    for job in stored_alerts:
        action = job.definition.action
        assert isinstance(action, NotifyAction)
        if job.enabled and action.to == configured:
            continue  # another node has accepted all addresses, and may be able to use them
        if to:
            is_up_to_date = job.enabled and action.to == to
        else:
            is_up_to_date = not job.enabled
        if not is_up_to_date:
            changed = replace(job.definition, action=replace(action, to=to or action.to))
            draft = Draft(definition=changed, enabled=bool(to))
            with contextlib.suppress(ConflictError):
                await jobs.change(services, MACHINES, job.id, partial(_always, draft))


def _usable_addresses(services: Services, alert_name: str, to: Sequence[str]) -> tuple[str, ...]:
    """Return the addresses that this node accepts, and log each other one."""
    usable = []
    for number, address in enumerate(to, 1):
        if refusal := _refusal(services, address):
            # A URL may be a secret, so its number names it. The refusal names a mail address.
            log.warning("can't use address %d of the alert %s: %s", number, alert_name, refusal)
        else:
            usable.append(address)
    return tuple(usable)


def _refusal(services: Services, address: str) -> str:
    """Return why this node wouldn't save an alert with an address; "" = it would."""
    action = NotifyAction(to=(address,))
    if problem := next(alert_problems(action), None):
        return f"it {problem.message}; {problem.hint}"
    try:
        if check := services.checks.get("notify"):
            check(action)
    except (RefusedError, UserError) as error:
        return f"{error.message}; {error.hint}" if error.hint else error.message
    return ""


def _always(draft: Draft, _: Job) -> Draft:
    return draft


async def starts_on_time(services: Services) -> bool:
    """Return whether no work is late for want of a node. Raises StoreError."""
    return await late_work.is_on_time(services.store, services.clock.now_us())


async def unsent(store: Store) -> list[tuple[str, str]]:
    """Return the alerts with messages that are being retried: name, and the oldest one's error."""
    errors = []
    for alert in await read_alerts(store, None):
        where = RunFilter(job_id=alert.id, states=UNFINISHED, future=None)
        retried = [run for run in await store.list_runs(where, CHECKED) if run.attempt > 1]
        if retried and (error := await last_error(store, retried[-1])):
            errors.append((alert.name, error))
    return errors


async def report_runs(services: Services) -> None:
    """Queue messages about late, unusually long and skipped runs, once for each alert.

    An alert that has reported a job as failing or stalled doesn't add that it is late or slow.
    """
    store = services.store
    now_us = services.clock.now_us()
    examiner = Examiner(store, now_us)
    searches: tuple[tuple[AlertOn, Search], ...] = (
        ("long", _long),
        ("late", _late),
        ("skipped", _skipped),
    )
    for on, search in searches:
        alerts = await read_alerts(store, None, on)
        runs = await search(store, now_us, alerts) if alerts else []
        jobs_by_id = {job.id: job for job in await store.get_jobs([run.key.job_id for run in runs])}
        if not runs:
            continue
        for alert in alerts:
            scopes = {reported_scope(alert, on, run): run for run in runs}
            reported_scopes = {scope for scope, _, _ in await store.recall(scopes)}
            for scope, run in scopes.items():
                job = jobs_by_id.get(run.key.job_id)
                if job is None or scope in reported_scopes or not reports(alert, job):
                    continue
                if on == "late":
                    if planned_us(run) >= now_us - LATE_US:
                        continue  # it may still become late, after its wait for other jobs
                    since_us = await examiner.late_since_us(job, run)
                    if since_us > now_us - LATE_US:
                        continue  # it may still become late, counted from the release
                if await _is_news(store, alert, job, run, on=on, now_us=now_us):
                    await _report(services, alert, job, run.key, on)
                await store.remember(scope, "", b"", now_us)


async def _is_news(
    store: Store, alert: Job, job: Job, run: Run, *, on: AlertOn, now_us: int
) -> bool:
    """Return whether a long, late or skipped run adds to what an alert has reported."""
    if on == "skipped":
        return True
    spells = await Spells.read(store, job, now_us)
    if spells.is_open(alert):
        return False
    if on == "late":
        return await is_first_late(store, alert, job, run, now_us)
    return True


async def report_stalls(services: Services, after: int = 0) -> int:
    """Queue messages about stalled jobs and their recovery. Raises StoreError.

    One call checks a limited number of jobs with an id above ``after``, and returns the next one.
    """
    return await health_alerts.report_health(services, after)


async def _report(services: Services, alert: Job, job: Job, key: RunKey, on: AlertOn) -> None:
    clock = services.clock
    event = AlertEvent(
        on=on, run=key.id, job_id=job.id, job=job.name, at_us=clock.now_us(), failures=job.failures
    )
    queued = await messages(services.store, clock, alert, event, f"{key.id} is {on}")
    await enqueue(services.store, clock, queued)


async def _long(store: Store, now_us: int, alerts: Sequence[Job]) -> list[Run]:
    """Return the runs that take much longer than usual."""
    project_ids = tuple({alert.project_id for alert in alerts})
    return [long_run.run for long_run in await long_runs(store, now_us, project_ids=project_ids)]


async def _late(store: Store, now_us: int, alerts: Sequence[Job]) -> list[Run]:
    """Return active runs that may be late, and slots that no node has decided yet."""
    project_ids = {alert.project_id for alert in alerts}
    before_us = now_us - LATE_US
    where = RunFilter(
        project_ids=tuple(project_ids),
        states=UNFINISHED,
        triggers=tuple(PLANNED),
        to_us=before_us,
    )
    undecided = [
        Run(
            key=RunKey(due.next_slot_us, due.id),
            project_id=due.project_id,
            version=due.version,
            state="queued",
        )
        for due in await store.due(before_us, CHECKED)
        if due.project_id in project_ids
    ]
    manual = await store.list_runs(replace(where, triggers=("manual",)), CHECKED)
    later = {run.key.job_id: run for run in manual if is_later(run.key)}  # the oldest of each job
    holds = await store.list_holds() if later else []
    expected = []
    for job in await store.get_jobs(sorted(later)):
        is_held = any(hold.covers(job) for hold in holds)
        if may_plan(job, held=is_held):
            expected.append(later[job.id])
    return undecided + await store.list_runs(where, CHECKED) + expected


async def _skipped(store: Store, now_us: int, alerts: Sequence[Job]) -> list[Run]:
    """Return runs that were skipped because of others, if that is new for their job."""
    where = RunFilter(
        project_ids=tuple({alert.project_id for alert in alerts}),
        states=("skipped",),
        from_us=now_us - SKIPPED_US,
        to_us=now_us,
    )
    first_skips = []
    for run in await store.list_runs(where, CHECKED):
        if not is_crowded_out(run):
            continue
        earlier_runs = await runs_before(store, run, ON_TIME)
        if not any(map(is_crowded_out, earlier_runs)):
            first_skips.append(run)
    return first_skips


async def new_alert(services: Services, actor: Actor) -> NotifyAction:
    """Return what a form for an alert starts with: only events that all nodes know."""
    actor.require("read")
    node_format = oldest_format(await services.store.current_nodes(), services.clock.now_us())
    return without_new_choices(NotifyAction(to=(), on=NEW_ALERT_ON), node_format)
