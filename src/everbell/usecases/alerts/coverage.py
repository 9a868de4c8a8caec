"""Says when no one would hear of a failure: jobs without an alert, and alerts without a job.

An alert is itself a job, with the action ``notify``. The filter ``without_alerts`` selects the jobs
that aren't alerts, whether or not an alert covers them.
"""

from collections import defaultdict
from collections.abc import AsyncIterator, Iterable
from typing import NamedTuple

from everbell.config.schema import Settings
from everbell.core.alerts.alerts import read_alerts
from everbell.core.lookup import all_jobs
from everbell.core.projects import read_hint_project
from everbell.domain.alerts.alerts import has_event, is_alert, reports
from everbell.domain.amounts import count
from everbell.domain.job import Job
from everbell.domain.jobs.action_rules import MAIL
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.selectors import COUNTED, split_tags
from everbell.domain.jobs.tags import tag_facts
from everbell.domain.messages import Do, Message, Text
from everbell.domain.projects.hints import project_flag
from everbell.domain.schedule.words import join_words
from everbell.ports.needs import NeedsStore
from everbell.ports.store import DefinitionStore, JobFilter, Page, Store
from everbell.usecases.context import Actor, Services

CHECKED = 20_000
"""How many enabled jobs are checked for an alert; reading them takes about a second."""
ALERTS_MAX = 50
"""How many alerts are checked for a job; each may take a search by tag."""
NAMES_MAX = 200
"""How many names of an alert are looked up for a warning, so that the query stays small."""
TAGS_MAX = 10
"""How many tags of an alert are checked; each takes such a search."""
NAMED = 5
"""How many jobs are named if no alert covers them, or if they don't exist."""
PROJECTS_CHECKED = 20
"""How many projects are checked for an alert when one is created; each takes two queries."""
_THIS_MACHINE = ("", "localhost", "127.0.0.1", "::1")
"""Values of ``notifications.smtp.host``; without a host, mail goes through sendmail."""


class Gap(NamedTuple):
    """Why a failure could go unheard, and what to do about it."""

    text: str
    hint: Text


def mails_through_this_machine(settings: Settings) -> bool:
    """Return whether a node gives its mail, if any, to the mail system of its own machine."""
    # A node inside a Django project has this label, and sends mail through Django's own settings.
    has_django_mail = any(label.startswith("app=django") for label in settings.node.labels)
    return settings.notifications.smtp.host in _THIS_MACHINE and not has_django_mail


async def covered(services: Services, actor: Actor, alert: Job) -> int:
    """Return how many jobs an alert covers, up to ``COUNTED``. Raises ForbiddenError."""
    actor.require("read")
    return await _count_covered(services.store, alert, COUNTED)


async def other_project_warnings(services: Services, actor: Actor, alert: Job) -> list[str]:
    """Warn of the actor's other projects that have enabled jobs, but no enabled alert."""
    actor.require("read")
    store = services.store
    projects, _ = await store.list_projects(actor.project_ids, Page(limit=PROJECTS_CHECKED))
    uncovered = [
        f"`{project.name:.80}`"
        for project in projects
        if project.id != alert.project_id and await _lacks_alert(store, project.id)
    ]
    if not uncovered:
        return []
    amount = count(len(uncovered), "other project")
    listed = ", ".join(uncovered)
    return [f"no alert reports the failures in {amount}: {listed}; each project needs its own"]


async def _lacks_alert(store: DefinitionStore, project_id: int) -> bool:
    first = Page(limit=1, most_counted=1)
    enabled_jobs = JobFilter(project_ids=(project_id,), enabled=True)
    enabled_alerts = JobFilter(project_ids=(project_id,), enabled=True, notifies=True)
    jobs, _ = await store.list_jobs(enabled_jobs, first)
    alerts, _ = await store.list_jobs(enabled_alerts, first)
    return bool(jobs) and not alerts


async def _count_covered(store: Store, alert: Job, limit: int) -> int:
    """Return how many stored jobs an alert reports, up to ``limit``. Raises StoreError."""
    job_ids: set[int] = set()
    async for job in _candidates(store, alert):
        if reports(alert, job):
            job_ids.add(job.id)
        if len(job_ids) == limit:
            break
    return len(job_ids)


async def _candidates(store: Store, alert: Job) -> AsyncIterator[Job]:
    """Yield the jobs that an alert may report, without reading all jobs of a large project."""
    action = alert.definition.action
    project_ids = (alert.project_id,)
    if not isinstance(action, NotifyAction):
        return
    selected, excluded = split_tags(action.tags)
    filters = [JobFilter(project_ids=project_ids, tag=tag) for tag in sorted(selected)]
    if action.jobs:
        for job in await store.named_jobs([(alert.project_id, name) for name in action.jobs]):
            yield job
    elif not selected:
        # A filter can exclude only one tag, so pick any. The caller checks all with `reports`.
        filters = [JobFilter(project_ids=project_ids, without_tag=min(excluded, default=None))]
    for where in filters:
        async for job in all_jobs(store, where):
            yield job


async def empty_alerts(store: Store, jobs: Iterable[Job], *, beside: Iterable[Job]) -> list[str]:
    """Warn of each alert among ``jobs`` that covers no job, or names an unknown tag or job.

    The jobs ``beside`` it count too, although they may not be stored yet.
    """
    others = list(beside)
    warnings = []
    for alert in filter(is_alert, jobs):
        if _awaits_output_tag(alert):
            continue
        name = f"alert `{alert.name:.80}`"
        covers_other = any(reports(alert, job) for job in others)
        if not covers_other and not await _count_covered(store, alert, limit=1):
            warnings.append(f"{name} covers no job, so it reports no job's failure")
        elif unused := await _unused_tags(store, alert, others):
            warnings.append(f"{name} names the tag `{unused[0]:.80}`, which no job has")
        if unknown := await _unknown_names(store, alert, others):
            warnings.append(f"{name} names {_unknown_jobs_text(unknown)}")
    return warnings


def _awaits_output_tag(alert: Job) -> bool:
    """Return whether an alert only mails the output of the jobs with the tag ``OUTPUT_TAG``.

    That tag is optional, so it isn't a mistake if no job has it.
    """
    action = alert.definition.action
    assert isinstance(action, NotifyAction)
    has_only_that_tag = len(action.tags) == 1 and tag_facts(action.tags).mails_output
    return action.on == ("output",) and has_only_that_tag and not action.jobs


def _unknown_jobs_text(names: list[str]) -> str:
    listed = [f"`{name:.80}`" for name in names[:NAMED]]
    if len(names) == 1:
        return f"the job {listed[0]}, which doesn't exist"
    if len(names) > NAMED:
        listed.append(f"{len(names) - NAMED} more")
    return f"the jobs {join_words(listed)}, which don't exist"


async def _unknown_names(store: NeedsStore, alert: Job, others: Iterable[Job]) -> list[str]:
    """Return the names in an alert that no job has, such as one from before a rename."""
    assert isinstance(alert.definition.action, NotifyAction)
    # No job's name has control characters, and PostgreSQL refuses a query with NUL.
    names = filter(str.isprintable, alert.definition.action.jobs[:NAMES_MAX])
    keys = [(alert.project_id, name) for name in names]
    if not keys:
        return []
    known = {(job.project_id, job.name) for job in (*others, *await store.named_jobs(keys))}
    return [name for project_id, name in keys if (project_id, name) not in known]


async def _unused_tags(store: DefinitionStore, alert: Job, others: Iterable[Job]) -> list[str]:
    """Return the tags of an alert that select or exclude nothing, such as a misspelled one."""
    assert isinstance(alert.definition.action, NotifyAction)
    selected, excluded = split_tags(alert.definition.action.tags)
    used_tags = {tag for job in others for tag in job.definition.tags}
    unused = []
    for tag in sorted((selected | excluded) - used_tags)[:TAGS_MAX]:
        where = JobFilter(project_ids=(alert.project_id,), tag=tag)
        tagged, _ = await store.list_jobs(where, Page(limit=1, most_counted=1))
        if not tagged:
            unused.append(tag)
    return unused


async def find_gaps(store: Store, settings: Settings) -> list[Gap]:
    """Return why a failure on this server could go unheard. Raises StoreError."""
    alerts = await read_alerts(store, None)
    gaps = [await _uncovered_jobs(store, alerts), _only_local_mail(alerts, settings)]
    hint = Message(t"change its jobs or tags with `{Do('alert edit')}`")
    gaps += [Gap(text, hint) for text in await empty_alerts(store, alerts[:ALERTS_MAX], beside=())]
    return [gap for gap in gaps if gap is not None]


async def _uncovered_jobs(store: Store, alerts: Iterable[Job]) -> Gap | None:
    alerts_by_project = defaultdict(list)
    for alert in alerts:
        if has_event(alert, "failure"):
            alerts_by_project[alert.project_id].append(alert)
    names = []
    first_project_id = 0
    checked = 0
    async for job in all_jobs(store, JobFilter(enabled=True, without_alerts=True)):
        if not any(reports(alert, job) for alert in alerts_by_project[job.project_id]):
            names.append(job.name[:60])
            first_project_id = first_project_id or job.project_id
        checked += 1
        if checked == CHECKED:
            break
    if not names:
        return None
    amount = count(len(names), "enabled job")
    if checked == CHECKED:
        amount = f"at least {amount}"
    listed = ", ".join(names[:NAMED])
    if len(names) > NAMED:
        listed += ", ..."
    hint = await _new_alert_hint(store, first_project_id)
    return Gap(f"no alert reports the failures of {amount}: {listed}", hint)


async def _new_alert_hint(store: Store, project_id: int) -> Text:
    """Return the command for an alert on a whole project, with a name that is free there."""
    name = "ops"
    number = 1
    while await store.named_jobs([(project_id, name)]):
        number += 1
        name = f"ops-{number}"
    in_project = project_flag(await read_hint_project(store, project_id))
    return Message(
        t"`{Do(f'alert create {name} --to ADDRESS{in_project}')}` covers all jobs of a project"
    )


def _only_local_mail(alerts: Iterable[Job], settings: Settings) -> Gap | None:
    notifications = settings.notifications
    if not mails_through_this_machine(settings):
        return None
    if notifications.heartbeat_url:
        return None  # an outside monitor notices when this machine falls silent
    addresses: list[str] = []
    for alert in alerts:
        if isinstance(alert.definition.action, NotifyAction):
            addresses += alert.definition.action.to
    if not addresses or not all(MAIL.fullmatch(address) for address in addresses):
        return None
    return Gap(
        "every alert depends on this machine's own mail system, which stops when its disk is full",
        "set notifications.smtp.host to another machine, or set notifications.heartbeat_url",
    )
