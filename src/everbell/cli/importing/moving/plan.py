"""Works out the jobs that ``everbell import machine`` stores for a machine's crontabs and timers.

It uses the same steps as ``import crontab`` and ``import systemd``, but for all sources at once, so
that their job names don't collide. Each line or timer is *fitted* to the stored jobs: it updates
the job that an earlier import made of it, or gets a new one.

A job's *owner* names its source: ``systemd:web1`` for all timers of that host, or
``crontab:web1::/etc/cron.d/shop`` for one crontab. Each owner's jobs are sent in one request.

The plan also has an ``Original`` for each crontab and timer. A *move* (``--move``) saves these in
its record, and switches the originals off. What isn't imported *stays* with cron or systemd.

The command may be typed again, after lines were added or put back. ``Earlier`` reads the record of
previous moves. It knows which job each line or timer has become, even if that job was renamed, and
whether a moved line is still commented out ("off"), active again ("returned"), or removed.
"""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

from msgspec.structs import replace

from everbell.cli.api import Api
from everbell.cli.files.apply import send
from everbell.cli.importing import crontab_steps, import_systemd, importing, timer_history
from everbell.cli.messages import note, plain, warn
from everbell.compat.crontab import Choices, Owner, files, moved
from everbell.compat.crontab.daemons import dialect_of
from everbell.compat.crontab.reimport import follow_renames, renames_of
from everbell.compat.systemd.jobs import Imported
from everbell.domain.jobs.notes import joined_notes, note_fields, read_notes
from everbell.domain.messages import Text
from everbell.domain.projects.hints import project_flag
from everbell.importing import locations, record, sources, timer_jobs
from everbell.importing.batches import Batch, Body, MovePlan, waiting_bodies
from everbell.importing.earlier_moves import Earlier, under_new_host
from everbell.importing.live_timers import Timer
from everbell.importing.record import Original
from everbell.importing.sources import Sources, Table
lazy from everbell.usecases.importing.crontab_jobs import Remark, fit

if TYPE_CHECKING:
    from everbell.shapes.responses import JobJson, PlanJson, Response


def send_plan(
    api: Api, plan: MovePlan, *, dry_run: bool, moving: bool = False
) -> Response[PlanJson]:
    """Apply or check all batches, and return one combined response.

    With ``moving``, the jobs are tagged as moved, and stored disabled until their originals are
    off. A job that was moved before keeps its state.
    """
    common = importing.request_fields(plan.project, dry_run=dry_run)
    parts = []
    notes: list[Text] = []
    for batch in plan.batches:
        jobs = waiting_bodies(batch) if moving else batch.bodies
        request = {"jobs": jobs, "owner": batch.owner, "take_over": batch.take_over}
        request |= common | {"prune": False}
        answer = send(api, request, batch.origins)
        notes += read_notes(answer)
        parts.append(answer["data"])

    total = importing.total_of(parts, dry_run=dry_run)
    response: Response[PlanJson] = {"data": total, "success": True}
    fields = note_fields(joined_notes(notes))
    for name in ("notes", "note_codes"):
        if name in fields:
            response[name] = fields[name]
    return response


def add_alerts(api: Api, plan: MovePlan, *, dry_run: bool) -> None:
    """Create the alerts that MAILTO asks for."""
    common = importing.request_fields(plan.project, dry_run=dry_run)
    crontab_steps.add_alerts(api, plan.alerts, common)


class Planner:
    """Builds a ``MovePlan``. It stores nothing, but prints what it finds about single jobs.

    Sources whose jobs are in another project are added to ``inventory.stays``.
    """

    def __init__(
        self,
        api: Api,
        inventory: Sources,
        timers: Mapping[Timer, Imported],
        host: str,
        project: str | None,
        policies: Choices,
    ) -> None:
        self.batches: list[Batch] = []
        self.alerts: dict[str, Body] = {}
        self.timers: list[Timer] = []
        self.remarks: list[Remark] = []
        self.doubled_timers: list[Timer] = []
        self.repeating: list[JobJson] = []
        self.nodes = api.call("nodes_list")["data"]
        self._api = api
        self._inventory = inventory
        self._host = host
        self._project = project
        self._policies = policies

        # If this machine was renamed after a move, treat its jobs as if their owners had the new
        # name.
        stored = importing.jobs_by_name(api, project)
        self._stored_names = set(stored)
        self._ids = {job["id"] for job in stored.values()}
        self._renamed = under_new_host(stored, host, self.nodes)
        stored |= self._renamed
        self._earlier = Earlier(stored, lambda text, hint: warn(plain(text), hint), note)
        # The stored jobs by name. Each batch adds its jobs, so later ones see those names as taken.
        self._jobs: dict[str, Any] = dict(stored)

        # Timers go first: a timer's job has few possible names, but a line's can take any free one.
        self._add_timers(timers)
        groups = list(
            self._by_owner([table for table in inventory.tables if table.crontab.entries])
        )
        if groups:
            variables = crontab_steps.cron_variables(dialect_of(inventory.cron), is_elsewhere=False)
            choices = replace(policies, cron=variables)
            for owner, tables in groups:
                self._add_tables(owner, tables, choices)

    def result(self) -> MovePlan:
        """Return the finished plan. Raises UserError if its jobs would run in a sandbox."""
        # A job may refer to one that another batch renames.
        bodies = [body for batch in self.batches for body in batch.bodies]
        importing.refuse_sandbox(bodies, self._stored_names, self._host, self.nodes)
        new_names = renames_of(bodies)
        for body in bodies:
            follow_renames(body, new_names)
        return MovePlan(
            host=self._host,
            project=self._project,
            sources=self._inventory,
            policies=self._policies,
            nodes=self.nodes,
            batches=self.batches,
            timers=self.timers,
            alerts=list(self.alerts.values()),
            remarks=self.remarks,
            doubled_timers=self.doubled_timers,
            repeating=self.repeating,
        )

    def _add(self, batch: Batch) -> None:
        """Add a batch to the plan, and reserve the names of its jobs."""
        is_renamed = any(
            body.get("renamed_from", body["name"]) in self._renamed for body in batch.bodies
        )
        self.batches.append(batch._replace(take_over=batch.take_over or is_renamed))
        for body in batch.bodies:
            self._jobs.pop(body.get("renamed_from", ""), None)
            self._jobs[body["name"]] = {"enabled": True, "tags": [], **body, "owner": batch.owner}

    def _elsewhere(self, owner: str, key: Literal["name", "uuid"] = "name") -> dict[str, str]:
        """Return a reason to stay for each job that an owner has in another project, by ``key``.

        Importing its source into this project too would run the command twice.
        """
        jobs = importing.stored_jobs(self._api, None, {"owner": owner})
        why = "was imported into another project; add"
        return {
            job[key]: why + project_flag(job["project"])
            for job in jobs
            if job["id"] not in self._ids
        }

    def _moved_elsewhere(self, owner: str) -> dict[str, str]:
        """Return a reason to stay for each original that was moved into another project.

        This finds the jobs by their recorded uuids, so it also works after they were renamed.
        """
        reasons = self._elsewhere(owner, key="uuid")
        return {
            original.name: reasons[job.uuid]
            for original in record.load()
            for job in original.jobs
            if job.uuid in reasons
        }

    def _add_timers(self, timers: Mapping[Timer, Imported]) -> None:
        """Add one batch with the jobs of all timers that can be imported."""
        owner = timer_jobs.owner_of(self._host)
        earlier = {timer: self._earlier.of(timer_jobs.label(timer)) for timer in timers}

        # A timer stays if its job couldn't test the unit's conditions here, or if the job from an
        # earlier move has since got another owner, such as a jobs file.
        usable = {}
        for timer, imported in timers.items():
            if why := imported.untestable or self._earlier.taken_over(earlier[timer], owner):
                self._inventory.stays[timer_jobs.label(timer)] = why
            else:
                usable[timer] = imported

        # Name the jobs. A timer that was moved before keeps its jobs, even renamed ones.
        recorded_names = {
            timer: [self._earlier.name(job) for job in earlier[timer]] for timer in timers
        }
        first_names = timer_history.first_names(self._api, self._jobs, owner) if usable else {}
        fitted = import_systemd.fit_timers(
            usable,
            self._jobs,
            self.nodes,
            self._host,
            first_names=first_names,
            recorded_names=recorded_names,
        )
        repeating = import_systemd.repeating_jobs(fitted, self._jobs, first_names)
        repeating_uuids = {job["uuid"] for job in repeating}

        batch = Batch(owner, [], [], [])
        elsewhere = self._elsewhere(owner)
        moved_elsewhere = self._moved_elsewhere(owner)
        for timer, bodies in fitted.items():
            label = timer_jobs.label(timer)
            name = bodies[0]["name"]
            why = ""
            # Importing it would run it twice if its job is in another project. Look for that job by
            # name, and also by the record of moves, in case it was renamed there.
            if name not in self._jobs:
                why = elsewhere.get(name, "")
            if not why and not earlier[timer]:
                why = moved_elsewhere.get(label, "")
            # A user could write `${secret.NAME}` into a timer, and so read one of our secrets.
            if not why:
                why = sources.takes_secret(timer.units.user, timers[timer].bodies)
            is_chosen = name in self._jobs or self._inventory.is_included(timer)
            if not (why or is_chosen) and timers[timer].unprotected:
                why = f"{timers[timer].unprotected}; --include NAME imports it anyway"
            if why:
                self._inventory.stays[label] = why
                continue

            # A timer may need fewer jobs than at its last move. The import disables the rest,
            # unless a person has given them another command.
            rest = [job for job in earlier[timer][len(bodies) :] if job.uuid not in repeating_uuids]
            self._earlier.warn_about(rest, "has no time in its timer")
            original = Original(
                jobs=tuple(self._earlier.moving(body) for body in bodies),
                timer=timer.name,
                service=timers[timer].service,
                user=timer.user,
                links={str(link): str(link.readlink()) for link in self._inventory.links[timer]},
            )
            import_systemd.continue_interval(timer, timers[timer], bodies, self._jobs, is_here=True)
            self.timers.append(timer)
            batch.bodies.extend(bodies)
            batch.origins.extend([original.name] * len(bodies))
            batch.originals.append(original)

        if batch.bodies:
            imported_timers = {timer: fitted[timer] for timer in self.timers}
            self.doubled_timers = timer_jobs.doubled_timers(imported_timers, self._jobs)
            self.repeating = import_systemd.repeating_jobs(imported_timers, self._jobs, first_names)
            self._add(batch)

    def _by_owner(self, tables: Sequence[Table]) -> Iterator[tuple[Owner, list[Table]]]:
        """Group the crontabs by owner. Each file is its own, unless its directory was imported.

        After ``everbell import crontab /etc/cron.d``, the jobs of all those files belong to the
        directory. They keep that owner, so that their lines find them again.
        """
        owners = {job["owner"] for job in self._jobs.values()}
        groups: dict[Owner, list[Table]] = {}
        for table in tables:
            owner = files.owner_of(str(table.path), self._host, None)
            folder_owner = files.owner_of(str(table.path.parent), self._host, None)
            # If the file owns no job in this project, its jobs may belong to its directory. Or
            # either of the two may have jobs in another project, and then the file stays.
            if str(owner) not in owners:
                elsewhere = self._elsewhere(str(owner))
                if str(folder_owner) in owners:
                    owner = folder_owner
                elif not elsewhere:
                    elsewhere = self._elsewhere(str(folder_owner))
                if elsewhere:
                    self._inventory.stays[str(table.path)] = next(iter(elsewhere.values()))
                    continue
            groups.setdefault(owner, []).append(table)
        yield from groups.items()

    def _add_tables(self, owner: Owner, tables: Sequence[Table], choices: Choices) -> None:
        """Add one batch with the jobs of an owner's crontabs."""
        tables = [self._without_taken(table, str(owner)) for table in tables]
        crontabs = [table.crontab for table in tables]
        bodies = crontab_steps.line_jobs(crontabs, owner.path, choices, self.nodes, self._host)

        # The user may have imported a copy of this crontab before. Treat those jobs as this
        # owner's, so that the lines update them instead of getting second jobs.
        copies = self._of_copies(owner, bodies)
        for name in copies:
            self._jobs[name] = self._jobs[name] | {"owner": str(owner)}

        # A moved line that is active again gets the job that the record has for it.
        names = [name for table in tables for name in self._earlier.names_of(table)]
        recorded_names = {index: name for index, name in enumerate(names) if name}

        # A job whose line is still commented out must not be given to another line. Search the
        # whole owner: it may be a directory, with further files that have nothing to import.
        reserved = crontab_steps.jobs_of_commented_lines(self._jobs.values(), owner)
        for table in tables:
            reserved.update(map(self._earlier.name, self._earlier.in_state(table, "off")))

        fitted = fit(
            bodies,
            crontabs,
            self._jobs,
            owner,
            take_over=False,
            is_here=True,
            recorded_names=recorded_names,
            reserved=reserved,
            can_mail_users=crontab_steps.can_mail_users_on(self._host, self.nodes),
        )
        self.remarks += fitted.remarks
        self.alerts |= {alert["name"]: alert for alert in fitted.alerts}

        # Describe each file for the record. The bodies are in the order of the files and their
        # lines.
        remaining_bodies = iter(fitted.bodies)
        originals = []
        for path, data, crontab in tables:
            lines = moved.lines_of(data)
            jobs = [
                self._earlier.moving(next(remaining_bodies), lines[entry.line - 1])
                for entry in crontab.entries
            ]
            others = set(filter(moved.ENTRY.match, lines)) - {job.line for job in jobs}
            original = Original(
                jobs=tuple(jobs),
                path=str(path),
                digest=record.digest(data),
                other_lines=tuple(sorted(others)),
                cron=self._inventory.cron,
            )
            indexes = [entry.line - 1 for entry in crontab.entries]
            originals.append(locations.with_lines(original, data, indexes))

        take_over = fitted.take_over or bool(copies)
        self._add(
            Batch(
                str(owner), fitted.bodies, crontab_steps.origins_of(crontabs), originals, take_over
            )
        )

    def _without_taken(self, table: Table, owner: str) -> Table:
        """Return a crontab without the lines that an earlier move keeps us from importing.

        A line stays if its job has got another owner, such as a jobs file. It also stays if
        identical lines were moved, and we can't tell which job is this line's ("unclear").
        """
        back = self._earlier.returned(table)
        unclear = {job.line for job in self._earlier.in_state(table, "unclear")}
        disputed = self._earlier.disputed(table)
        lines = moved.lines_of(table.data)
        entries = []
        for entry in table.crontab.entries:
            why = ""
            if entry.line in back:
                why = self._earlier.taken_over([back[entry.line]], owner)
            elif lines[entry.line - 1] in unclear or entry.line in disputed:
                why = f"it can't be told from identical moved lines; {locations.UNCLEAR_HINT}"
            if why:
                self._inventory.stays[f"{table.path}:{entry.line}"] = why
            else:
                entries.append(entry)
        return table._replace(crontab=replace(table.crontab, entries=tuple(entries)))

    def _of_copies(self, owner: Owner, bodies: Sequence[Body]) -> list[str]:
        """Return the names of the jobs that were imported from a copy of this crontab.

        After ``crontab -l > mine`` and ``everbell import crontab mine``, the jobs belong to the
        file ``mine``. We recognize them by host, schedule, command and user. The same goes for jobs
        that were imported from this very path with ``--user``, which gives another owner.
        """
        owned = {_line(job) for job in self._jobs.values() if job["owner"] == str(owner)}
        new_bodies = [body for body in bodies if _line(body) not in owned]
        lines = {_line(body) for body in new_bodies}
        # One line can give jobs with different `user` fields: an import with `--user ann` stores
        # "ann", and one with `--as-node` stores no user. But the job's variable LOGNAME still names
        # the crontab's user, so also compare with that.
        logins = {_line_with_login(body) for body in new_bodies}

        names = []
        for name, job in self._jobs.items():
            job_owner = Owner.parse(job["owner"])
            if job_owner is None or job_owner.host != owner.host:
                continue
            path = job_owner.path
            is_from_copy = not sources.is_crons(path) or Path(path) == Path(owner.path)
            has_line = _line(job) in lines or _line_with_login(job) in logins
            # A job that runs on each machine has a separate job for each, which only follows it.
            is_for_one_machine = "copy_of" in job
            if is_from_copy and has_line and not is_for_one_machine:
                names.append(name)
        return names


def _line(job: Mapping[str, Any]) -> str:
    """Return a key that is equal for jobs with the same schedule, command and user."""
    return repr([job.get("schedule"), job["action"].get("argv"), job["action"].get("user") or ""])


def _line_with_login(job: Mapping[str, Any]) -> str:
    action = job["action"]
    login = action.get("user") or action.get("env", {}).get("LOGNAME")
    return repr([job.get("schedule"), action.get("argv"), login])
