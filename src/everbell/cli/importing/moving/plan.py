"""Fits all sources of a machine to the stored jobs, with the steps of the single imports."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec.structs import replace

from everbell.cli.api import Api
from everbell.cli.files.apply import send
from everbell.cli.importing import crontab_steps, import_systemd, importing
from everbell.cli.importing.import_systemd import Timer
from everbell.cli.importing.moving import places, record, sources
from everbell.cli.importing.moving.earlier import Earlier, under_new_host
from everbell.cli.importing.moving.record import Original
from everbell.cli.importing.moving.sources import Sources, Table
from everbell.compat.crontab import Choices, Owner, files, moved
from everbell.compat.crontab.daemons import dialect_of
from everbell.compat.systemd.jobs import Imported
from everbell.domain.jobs.notes import joined_notes
from everbell.domain.projects.hints import project_flag

if TYPE_CHECKING:
    from everbell.usecases.importing.crontab_jobs import Remark

Body = dict[str, Any]


class Batch(NamedTuple):
    """The jobs of one owner, with the place of each, and the crontabs or timers that have them."""

    owner: str
    bodies: list[Body]
    places: list[str]
    originals: list[Original]
    take_over: bool = False


class Plan:
    """One batch for each owner. No two jobs have the same name.

    Sources whose jobs are in another project are added to ``found.stays``.
    """

    def __init__(
        self,
        api: Api,
        found: Sources,
        timers: Mapping[Timer, Imported],
        host: str,
        project: str | None,
        policies: Choices,
    ) -> None:
        self.batches: list[Batch] = []
        self.alerts: dict[str, Body] = {}
        self.timers: list[Timer] = []
        self.remarks: list[Remark] = []
        self.nodes = api.call("nodes_list")["data"]
        self._api = api
        self._found = found
        self._host = host
        self._project = project
        self._jobs = {it["name"]: it for it in importing.stored_jobs(api, project or "default")}
        self._ids = {it["id"] for it in self._jobs.values()}
        self._renamed = under_new_host(self._jobs, host, self.nodes)
        self._jobs |= self._renamed
        self._earlier = Earlier(self._jobs)
        self._add_timers(timers)  # first, because lines can take any name
        groups = list(self._by_owner([it for it in found.tables if it.crontab.entries]))
        if groups:
            variables = crontab_steps.cron_variables(dialect_of(found.cron), is_elsewhere=False)
            choices = replace(policies, cron=variables)
            for owner, tables in groups:
                self._add_tables(owner, tables, choices)

    def send(self, *, dry_run: bool, moving: bool = False) -> dict[str, Any]:
        """Apply or check all batches, and return one answer. ``moving``: store them disabled."""
        common = {"plan": dry_run} | ({"project": self._project} if self._project else {})
        total: Body = {"applied": not dry_run, "steps": []}
        total |= dict.fromkeys(("added", "changed", "removed", "unchanged"), 0)
        notes: list[str] = []
        for batch in self.batches:
            jobs = _waiting(batch) if moving else batch.bodies
            request = {"jobs": jobs, "owner": batch.owner, "take_over": batch.take_over}
            request |= common | {"prune": False}
            answer = send(self._api, request, batch.places)
            notes += answer.get("notes") or ()
            for name in total.keys() - {"applied"}:
                total[name] += answer["data"][name]
        whole: Body = {"data": total, "success": True}
        if notes:
            whole["notes"] = joined_notes(notes)
        return whole

    def add_alerts(self, *, dry_run: bool) -> None:
        """Create the alerts that MAILTO asks for."""
        common = {"plan": dry_run} | ({"project": self._project} if self._project else {})
        crontab_steps.add_alerts(self._api, list(self.alerts.values()), common)

    def _add(self, batch: Batch) -> None:
        is_renamed = any(body["name"] in self._renamed for body in batch.bodies)
        self.batches.append(batch._replace(take_over=batch.take_over or is_renamed))
        for body in batch.bodies:
            self._jobs[body["name"]] = {"enabled": True, "tags": [], **body, "owner": batch.owner}

    def _elsewhere(self, owner: str) -> dict[str, str]:
        """Return why each job that an owner has in another project must not be imported here."""
        jobs = importing.stored_jobs(self._api, None, {"owner": owner})
        why = "was imported into another project; add"
        return {
            job["name"]: why + project_flag(job["project"], names_default=True)
            for job in jobs
            if job["id"] not in self._ids
        }

    def _add_timers(self, timers: Mapping[Timer, Imported]) -> None:
        owner = import_systemd.owner_of(self._host)
        earlier = {it: self._earlier.of(sources.label(it)) for it in timers}
        usable = {}
        for timer, imported in timers.items():
            if why := imported.untestable or self._earlier.taken_over(earlier[timer], owner):
                self._found.stays[sources.label(timer)] = why
            else:
                usable[timer] = imported
        known = {it: [self._earlier.name(job) for job in earlier[it]] for it in timers}
        fitted = import_systemd.fit_timers(usable, self._jobs, self.nodes, self._host, known=known)
        batch = Batch(owner, [], [], [])
        elsewhere = self._elsewhere(owner)
        for timer, bodies in fitted.items():
            name = bodies[0]["name"]
            why = "" if name in self._jobs else elsewhere.get(name, "")
            if why := why or sources.takes_secret(timer.units.user, timers[timer].bodies):
                self._found.stays[sources.label(timer)] = why
                continue
            self._earlier.warn_about(earlier[timer][len(bodies) :], "has no time in its timer")
            original = Original(
                jobs=tuple(self._earlier.moving(it) for it in bodies),
                timer=timer.name,
                service=timers[timer].service,
                user=sources.user_of(timer),
                links={str(it): str(it.readlink()) for it in self._found.links[timer]},
            )
            self.timers.append(timer)
            batch.bodies.extend(bodies)
            batch.places.extend([original.name] * len(bodies))
            batch.originals.append(original)
        if batch.bodies:
            self._add(batch)

    def _by_owner(self, tables: Sequence[Table]) -> Iterator[tuple[Owner, list[Table]]]:
        """Give each file its own owner, unless /etc/cron.d was imported as a whole."""
        owners = {job["owner"] for job in self._jobs.values()}
        groups: dict[Owner, list[Table]] = {}
        for table in tables:
            own, whole = (
                files.owner_of(str(it), self._host, None) for it in (table.path, table.path.parent)
            )
            if str(own) not in owners and (
                elsewhere := self._elsewhere(str(own))
                or (str(whole) not in owners and self._elsewhere(str(whole)))
            ):
                self._found.stays[str(table.path)] = next(iter(elsewhere.values()))
                continue
            is_part = str(whole) in owners and str(own) not in owners
            groups.setdefault(whole if is_part else own, []).append(table)
        yield from groups.items()

    def _add_tables(self, owner: Owner, tables: Sequence[Table], choices: Choices) -> None:
        tables = [self._without_taken(it, str(owner)) for it in tables]
        read = [it.crontab for it in tables]
        bodies = crontab_steps.line_jobs(read, owner.path, choices, self.nodes, self._host)
        copies = self._of_copies(owner, bodies)
        for name in copies:
            self._jobs[name] = self._jobs[name] | {"owner": str(owner)}
        names = [name for it in tables for name in self._earlier.names_of(it)]
        known = {index: name for index, name in enumerate(names) if name}
        switched_off = [job for table in tables for job in self._earlier.in_state(table, "off")]
        fitted = crontab_steps.fit_quietly(
            bodies,
            list(self._jobs.values()),
            owner,
            take_over=False,
            is_here=True,
            known=known,
            reserved={self._earlier.name(job) for job in switched_off},
        )
        self.remarks += fitted.remarks
        self.alerts |= {it["name"]: it for it in fitted.alerts}
        each = iter(fitted.bodies)
        found = []
        for path, data, crontab in tables:
            lines = moved.lines_of(data)
            jobs = [self._earlier.moving(next(each), lines[it.line - 1]) for it in crontab.entries]
            others = set(filter(moved.ENTRY.match, lines)) - {job.line for job in jobs}
            original = Original(
                jobs=tuple(jobs),
                path=str(path),
                digest=record.digest(data),
                other_lines=tuple(sorted(others)),
                cron=self._found.cron,
            )
            indexes = [entry.line - 1 for entry in crontab.entries]
            found.append(places.with_lines(original, data, indexes))
        take_over = fitted.take_over or bool(copies)
        self._add(Batch(str(owner), fitted.bodies, crontab_steps.places_of(read), found, take_over))

    def _without_taken(self, table: Table, owner: str) -> Table:
        """Leave the lines whose moved job is unclear, or has another owner such as a jobs file."""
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
                why = f"it can't be told from identical moved lines; {places.UNCLEAR_HINT}"
            if why:
                self._found.stays[f"{table.path}:{entry.line}"] = why
            else:
                entries.append(entry)
        return table._replace(crontab=replace(table.crontab, entries=tuple(entries)))

    def _of_copies(self, owner: Owner, bodies: Sequence[Body]) -> list[str]:
        """Return the jobs that these lines have from a copy, as from ``crontab -l > FILE``."""
        lines = {_line(body) for body in bodies}
        lines -= {_line(job) for job in self._jobs.values() if job["owner"] == str(owner)}
        found = []
        for name, job in self._jobs.items():
            kind, host, _, path = [*job["owner"].split(":", 3), "", "", ""][:4]
            is_copy = not sources.is_crons(path) or Path(path) == Path(owner.path)
            if (kind, host) == ("crontab", owner.host) and is_copy and _line(job) in lines:
                found += [] if "copy_of" in job else [name]
        return found


def _line(job: Mapping[str, Any]) -> str:
    return repr([job.get("schedule"), job["action"].get("argv"), job["action"].get("user") or ""])


def _waiting(batch: Batch) -> list[Body]:
    """Return the jobs as they are stored until their originals are switched off."""
    kept = {job.name for it in batch.originals for job in it.jobs if job.keeps_state}
    return [
        body
        | {"enabled": body["name"] in kept and body["enabled"]}
        | {"tags": list(dict.fromkeys([*body.get("tags", ()), moved.TAG]))}
        for body in batch.bodies
    ]
