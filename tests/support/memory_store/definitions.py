"""Projects, credentials, jobs and holds in memory."""

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Literal

from msgspec.structs import replace

from everbell.domain.audit import AuditEntry
from everbell.domain.database.credential_rows import from_row, to_row
from everbell.domain.database.stored import encode, fitting, outline
from everbell.domain.errors import (
    already_held,
    credential_changed,
    credential_taken,
    job_changed,
    job_name_taken,
    no_such,
    project_changed,
    project_in_use,
    project_name_taken,
    slots_decided,
    too_many_jobs,
)
from everbell.domain.holds import Hold
from everbell.domain.job import Job, JobVersion
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.earlier_action import EarlierAction
from everbell.domain.jobs.order import sort_key
from everbell.domain.ledger.decision import Release, UndecidedSlots
from everbell.domain.ledger.passed_slots import earlier_slots
from everbell.domain.projects.private_hosts import HostList
from everbell.domain.projects.project import Project
from everbell.domain.rights.credentials import Credential
from everbell.domain.runs.owed import owes_each_slot
from everbell.domain.runs.states import FINAL
from everbell.domain.runs.work import never_ran
from everbell.ports.audit import PURGE_MAX
from everbell.ports.store import JobFilter, NewJob, Page
from everbell.ports.work import WorkFilter
from support.memory_store.audit import noted
from support.memory_store.data import Data, by_id, stored
from support.memory_store.deleted_jobs import MemoryDeletedJobs
from support.memory_store.failures import is_superseded
from support.memory_store.limits import MemoryLimits
from support.memory_store.planned_holds import MemoryPlannedHolds
from support.memory_store.private_hosts import MemoryPrivateHosts
from support.memory_store.secrets import MemorySecrets
from support.memory_store.summaries import MemorySummaries
from support.memory_store.waiting import keep_active_runs


class MemoryDefinitions(
    MemoryLimits,
    MemorySecrets,
    MemoryDeletedJobs,
    MemoryPlannedHolds,
    MemoryPrivateHosts,
    MemorySummaries,
):
    """Implements DefinitionStore."""

    _entry: AuditEntry | None = None

    def __init__(self) -> None:
        self._data = Data()

    @noted
    async def add_project(self, project: Project) -> Project:
        """See DefinitionStore."""
        data = self._data
        for other in data.projects.values():
            if project.name == other.name or project.uuid == other.uuid:
                raise project_name_taken(project.name)
        added = replace(project, id=data.new_id("project"))
        data.projects[added.id] = added
        data.host_lists[added.id] = HostList(0, frozenset())
        return added

    async def get_project(self, key: int | str) -> Project:
        """See DefinitionStore."""
        projects = self._data.projects
        found = by_id(projects, key)
        named = [it for it in projects.values() if it.uuid == key]
        named += [it for it in projects.values() if it.name == key]
        if found is None and not named:
            raise no_such("project", key)
        return found or named[0]

    async def list_projects(
        self, ids: tuple[int, ...] | None, page: Page
    ) -> tuple[list[Project], int]:
        """See DefinitionStore."""
        found = [it for it in self._data.projects.values() if ids is None or it.id in ids]
        found = [record for record in found if record.id > page.after_id]
        return found[page.offset :][: page.limit], len(found)

    @noted
    async def change_project(self, project: Project, expected_us: int | None = None) -> Project:
        """See DefinitionStore."""
        projects = self._data.projects
        old = projects.get(project.id)
        if old is None:
            raise no_such("project", project.id)
        _check_unchanged(old, expected_us)
        if any(it.name == project.name and it.id != project.id for it in projects.values()):
            raise project_name_taken(project.name)
        projects[old.id] = replace(
            old,
            name=project.name,
            description=project.description,
            updated_us=project.updated_us,
        )
        self._data.own_changes += 1
        return projects[old.id]

    @noted
    async def delete_project(self, project_id: int, expected_us: int | None = None) -> None:
        """See DefinitionStore."""
        data = self._data
        if project_id in data.projects:
            _check_unchanged(data.projects[project_id], expected_us)
        if any(job.project_id == project_id for job in data.jobs.values()):
            raise project_in_use()
        if project_id not in data.projects:
            raise no_such("project", project_id)
        del data.projects[project_id]
        data.host_lists.pop(project_id, None)
        for key in [key for key in data.secrets if key[0] == project_id]:
            del data.secrets[key]
        for deleted in self._oldest_deleted(project_id):
            del data.deleted_jobs[deleted.job_id]
        _drop_holds(data, "project", project_id)
        for it in list(data.credentials.values()):
            if it.project_id == project_id:
                data.credentials[it.id] = replace(it, archived=True)

    @noted
    async def add_credential(self, credential: Credential) -> Credential:
        """See DefinitionStore."""
        data = self._data
        for other in data.credentials.values():
            if credential.api_key == other.api_key or credential.uuid == other.uuid:
                raise credential_taken()
        added = replace(credential, id=data.new_id("credential"))
        data.credentials[added.id] = added
        return added

    async def find_credential(self, api_key: str) -> Credential | None:
        """See DefinitionStore."""
        found = [it for it in self._data.credentials.values() if it.api_key == api_key]
        return found[0] if found else None

    async def get_credential(self, key: int | str) -> Credential:
        """See DefinitionStore."""
        credentials = self._data.credentials
        found = by_id(credentials, key)
        named = [it for it in credentials.values() if it.uuid == key]
        named += [it for it in credentials.values() if it.api_key == key]
        if found is None and not named:
            raise no_such("credential", key)
        return found or named[0]

    async def list_credentials(self, page: Page, kind="key") -> tuple[list[Credential], int]:
        """See DefinitionStore."""
        found = [it for it in self._data.credentials.values() if it.kind == kind]
        found = [record for record in found if record.id > page.after_id]
        return found[page.offset :][: page.limit], len(found)

    async def purge_credentials(self, before_us: int, limit: int = PURGE_MAX) -> int:
        """See DefinitionStore."""
        found = self._data.credentials
        ending = [it for it in found.values() if it.kind != "key" and it.expires_us is not None]
        old = [it.id for it in ending if it.expires_us < before_us][:limit]
        for key in old:
            del found[key]
        return len(old)

    @noted
    async def change_credential(self, credential: Credential, was: Credential) -> Credential:
        """See DefinitionStore."""
        old = self._data.credentials.get(credential.id)
        if old is None:
            raise no_such("credential", credential.id)
        if (old.secret_hash, old.scopes, old.archived) != (
            was.secret_hash,
            was.scopes,
            was.archived,
        ):
            raise credential_changed(credential.id)
        wanted = to_row(credential)
        columns = "secret_hash scopes expires_us archived creator old_hash old_until_us".split()
        changed = from_row(replace(to_row(old), **{it: getattr(wanted, it) for it in columns}))
        self._data.credentials[old.id] = changed
        return changed

    @noted
    async def add_jobs(
        self, jobs: Sequence[NewJob], now_us: int, most: int | None = None
    ) -> list[Job]:
        """See DefinitionStore."""
        data = self._data
        if most is not None:
            counts = Counter(job.project_id for job in data.jobs.values())
            counts.update(new.project_id for new in jobs)
            for new in jobs:
                if counts[new.project_id] > most:
                    raise too_many_jobs(counts[new.project_id], most)
        names = {(job.project_id, job.name) for job in data.jobs.values()}
        uuids = {job.uuid for job in data.jobs.values()}
        for new in jobs:
            if new.project_id not in data.projects:
                raise no_such("project", new.project_id)
            name = (new.project_id, new.definition.name)
            if name in names or new.uuid in uuids:
                raise job_name_taken(new.definition.name)
            names.add(name)
            uuids.add(new.uuid)
        return [self._add_job(new, now_us) for new in jobs]

    def _add_job(self, new: NewJob, now_us: int) -> Job:
        job = Job(
            id=self._data.new_id("job"),
            uuid=new.uuid,
            project_id=new.project_id,
            definition=stored(new.definition),
            version=1,
            enabled=new.enabled,
            created_us=now_us,
            updated_us=now_us,
            next_slot_us=new.next_slot_us,
            copy_of=new.copy_of,
        )
        self._store_version(job, now_us)
        self._data.confined_jobs[job.id] = new.is_confined
        return job

    def _store_version(self, job: Job, now_us: int) -> None:
        self._data.jobs[job.id] = job
        self._data.versions.setdefault(job.id, []).append(
            JobVersion(
                job_id=job.id,
                version=job.version,
                since_us=now_us,
                enabled=job.enabled,
                definition=outline(job.definition),
            )
        )

    async def get_job(self, key: int | str) -> Job:
        """See DefinitionStore."""
        found = by_id(self._data.jobs, key)
        named = [job for job in self._data.jobs.values() if job.uuid == key]
        if found is None and not named:
            raise no_such("job", key)
        return found or named[0]

    async def get_jobs(self, ids: Sequence[int]) -> list[Job]:
        """See DefinitionStore."""
        jobs = self._data.jobs
        return [jobs[job_id] for job_id in sorted(set(ids)) if job_id in jobs]

    async def jobs_with_work(self, ids: Sequence[int]) -> dict[int, bool]:
        """See DefinitionStore."""
        return {
            job.id: job.next_slot_us is not None or any(self._data.unfinished_of(job.id))
            for job in await self.get_jobs(ids)
        }

    async def list_jobs(self, where: JobFilter, page: Page) -> tuple[list[Job], int]:
        """See DefinitionStore."""
        found = [job for job in self._data.jobs.values() if _matches(job, where)]
        holds = await self.list_holds()
        found = [job for job in found if self._is_in_state(job, where, holds)]
        found = [job for job in found if sort_key(job, where.order) > page.after]
        if where.finished:
            found = [job for job in found if await self._is_finished(job, where)]
        found.sort(key=lambda job: sort_key(job, where.order))
        if where.order == "attention" and where.lifted is not None:
            lifted = set(where.lifted)
            for job in self._data.jobs.values():
                if job.id in where.lifted or (job.failures and job.enabled):
                    lifted.add(job.copy_of)
            # The sort is stable, so the names still decide within each group.
            found.sort(key=lambda job: (*sort_key(job, "attention")[:2], job.id not in lifted))
        part = found[page.offset :][: page.limit]
        kept = fitting(part, lambda job: len(encode(job.definition).encode()), page.max_bytes)
        return kept, len(found[: page.most_counted])

    async def _is_finished(self, job: Job, where: JobFilter) -> bool:
        runs, before_us = self._data.runs.get(job.id, {}), where.finished_before_us or 1 << 62
        passed_over = any(
            never_ran(run) and not is_superseded(self._data, key) for key, run in runs.items()
        )
        return (
            job.definition.is_one_time
            and job.enabled
            and job.next_slot_us is None
            and not (job.parked or job.quarantined or job.copy_of or job.definition.on_each)
            and all(
                run.state in FINAL and (run.finished_us or 0) < before_us for run in runs.values()
            )
            and (
                not (job.failures or self._last_state(job) == "lost" or passed_over)
                or any(
                    key.job_id == job.id and row.is_dismissed
                    for key, row in self._data.failed.items()
                )
            )
            and not (await self.count_failed(WorkFilter(job_ids=(job.id,)))).total
        )

    def _last_state(self, job: Job) -> str | None:
        summaries = self._data.summaries.values()
        expired = {run.key: run for run, _ in summaries if run.key.job_id == job.id}
        runs = self._data.runs.get(job.id) or expired
        return runs[max(runs)].state if runs else None

    def _is_in_state(self, job: Job, where: JobFilter, holds: list[Hold]) -> bool:
        runs = self._data.runs.get(job.id, {})
        return (
            (not where.running or any(run.state == "running" for run in runs.values()))
            and (not where.held or any(hold.covers(job) for hold in holds))
            and not (where.without_held and any(hold.covers(job) for hold in holds))
            and (not where.last_state or self._last_state(job) == where.last_state)
        )

    @noted
    async def change_job(
        self,
        job: Job,
        expected_version: int,
        now_us: int,
        undecided: UndecidedSlots | None = None,
        *,
        replaced: EarlierAction | None = None,
        is_confined: bool | None = None,
    ) -> Job:
        """See DefinitionStore."""
        data = self._data
        old = data.jobs.get(job.id)
        if old is None:
            raise no_such("job", job.id)
        if old.version != expected_version:
            raise job_changed(job.id, old.version, expected_version)
        if undecided is not None and (
            undecided.cursor_us != old.next_slot_us
            or data.overlaps(job.id, undecided.unclaimed_slots)
        ):
            raise slots_decided(job.id)
        for other in data.jobs.values():
            if other.id != old.id and (other.project_id, other.name) == (old.project_id, job.name):
                raise job_name_taken(job.name)
        if undecided is not None:
            data.store_undecided(old, undecided, now_us)
            old = data.jobs[job.id]
        data.own_changes += 1
        changed = replace(
            old,
            definition=stored(job.definition),
            version=old.version + 1,
            enabled=job.enabled,
            parked=job.parked,
            quarantined=job.quarantined,
            failures=job.failures,
            next_slot_us=job.next_slot_us,
            updated_us=now_us,
        )
        self._store_version(changed, now_us)
        if replaced is not None:
            self._keep_action(replaced)
        if is_confined is not None:
            data.confined_jobs[job.id] = is_confined
        for run in list(data.of_job(job.id).values()):
            data.skip_if_disabled(run, changed, now_us)
        return changed

    @noted
    async def delete_job(
        self, job_id: int, expected_version: int | None = None, *, defers_history: bool = False
    ) -> bool:
        """See DefinitionStore."""
        data = self._data
        data.own_changes += 1
        if job_id not in data.jobs:
            raise no_such("job", job_id)
        version = data.jobs[job_id].version
        if expected_version is not None and version != expected_version:
            raise job_changed(job_id, version, expected_version)
        keep_active_runs(data, data.jobs[job_id])
        runs = list(data.of_job(job_id).values())
        for run in runs:
            data.forget(run.key)
        for at in [at for at in data.output if at[0].job_id == job_id]:
            del data.output[at]
        del data.runs[job_id], data.jobs[job_id], data.versions[job_id]
        data.open.pop(job_id, None)
        data.failed = {key: row for key, row in data.failed.items() if key.job_id != job_id}
        data.reports = {ids: report for ids, report in data.reports.items() if job_id not in ids}
        data.expired.pop(job_id, None)
        data.earlier.pop(job_id, None)
        _drop_holds(data, "job", job_id)
        return False

    async def delete_history(self, job_id: int) -> None:
        """See DefinitionStore. Here, ``delete_job`` leaves nothing."""

    async def has_several_projects(self) -> bool:
        """See DefinitionStore."""
        return len({job.project_id for job in self._data.jobs.values()}) > 1

    async def job_versions(self, job_id: int) -> list[JobVersion]:
        """See DefinitionStore."""
        return list(self._data.versions.get(job_id, ()))

    @noted
    async def add_hold(self, hold: Hold) -> Hold:
        """See DefinitionStore."""
        data = self._data
        for other in data.holds.values():
            if (hold.scope, hold.target_id) == (other.scope, other.target_id):
                raise already_held(hold.scope, hold.target_id)
        added = replace(hold, id=data.new_id("hold"))
        data.holds[added.id] = added
        data.own_changes += 1
        return added

    async def list_releases(self, job_id: int) -> list[Release]:
        """See DefinitionStore."""
        from_the_beginning = replace(self._data.jobs[job_id], next_slot_us=0)
        return list(self._data.releases_of(from_the_beginning))

    async def list_holds(self) -> list[Hold]:
        """See DefinitionStore."""
        return sorted(self._data.holds.values(), key=lambda hold: hold.id)

    @noted
    async def release(
        self,
        hold_id: int,
        choice: Literal["skip", "once", "each"],
        now_us: int,
        *,
        is_manual: bool = False,
        plan_at_us: int | None = None,
    ) -> Hold:
        """See DefinitionStore."""
        data = self._data
        hold = data.holds.pop(hold_id, None)
        if hold is None:
            raise no_such("hold", hold_id)
        earlier = earlier_slots(hold, choice, is_manual=is_manual)
        release = Release(from_us=hold.created_us, until_us=now_us, choice=choice, earlier=earlier)
        if plan_at_us is not None:
            self._continue_with_plan(hold, plan_at_us)
        self._add_release(hold, release)
        return hold

    async def remember(self, scope: str, key: str, value: bytes, now_us: int) -> bytes | None:
        """See DefinitionStore."""
        earlier = self._data.remembered.get((scope, key))
        if earlier is not None:
            return earlier[0]
        self._data.remembered[scope, key] = (value, now_us)
        return None

    async def recall(
        self, scopes: Collection[str], since_us: int = 0, *, key: str | None = None
    ) -> list[tuple[str, str, bytes]]:
        """See DefinitionStore."""
        return sorted(
            (scope, name, value)
            for (scope, name), (value, at_us) in self._data.remembered.items()
            if scope in scopes and at_us >= since_us and key in {None, name}
        )

    async def read_meta(self, key: str) -> str:
        """See DefinitionStore."""
        return self._data.named.get(key, "")

    read_current_meta = read_meta

    async def insert_meta(self, key: str, value: str) -> str:
        """See DefinitionStore."""
        return self._data.named.setdefault(key, value)

    async def overwrite_meta(self, key: str, value: str) -> None:
        """See DefinitionStore."""
        self._data.named[key] = value


def _check_unchanged(project: Project, expected_us: int | None) -> None:
    if expected_us is not None and project.updated_us != expected_us:
        raise project_changed(project.id)


def _drop_holds(data: Data, scope: str, target_id: int) -> None:
    for holds in (data.holds, data.planned_holds):
        for hold in list(holds.values()):
            if (hold.scope, hold.target_id) == (scope, target_id):
                del holds[hold.id]


def _matches(job: Job, where: JobFilter) -> bool:
    return (
        (where.project_ids is None or job.project_id in where.project_ids)
        and job.id > where.after
        and (where.next_until_us is None or (job.next_slot_us or 0) <= where.next_until_us)
        and where.search.casefold() in job.name.casefold()
        and (where.name is None or job.name == where.name)
        and (where.enabled is None or job.enabled == where.enabled)
        and (where.parked is None or bool(job.parked or job.quarantined) == where.parked)
        and (
            not where.failing
            or (job.failures > 0 and (job.enabled or not where.without_disabled_failures))
            or job.id in where.also_failing
        )
        and (where.tag is None or where.tag in job.definition.tags)
        and (where.without_tag is None or where.without_tag not in job.definition.tags)
        and (not where.with_exclusions or bool(job.definition.exclude))
        and (where.up_to is None or job.id <= where.up_to)
        and (not where.may_owe_each_slot or owes_each_slot(job.definition))
        and not (where.may_owe_each_slot and job.definition.is_one_time and not job.definition.then)
        and (not where.with_followers or bool(job.definition.then))
        and (not where.bound or bool(job.definition.run_on))
        and (not where.copy_of or job.copy_of == where.copy_of)
        and not (where.without_copies and job.copy_of)
        and not (where.without_alerts and isinstance(job.definition.action, NotifyAction))
        and where.kind in {None, job.definition.action.__struct_config__.tag}
        and where.run_on in {None, job.definition.run_on}
        and where.of in {None, getattr(job.definition.action, "of", "")}
        and (not where.with_parent or bool(getattr(job.definition.action, "of", "")))
        and (not where.retired or bool(getattr(job.definition.action, "retired", "")))
        and (not where.on_each or job.definition.on_each or bool(job.copy_of))
        and where.owner in {None, job.definition.owner}
        and where.limit in {None, *job.definition.limits}
        and (not where.notifies or isinstance(job.definition.action, NotifyAction))
    )
