"""Writes the record: jobs and holds as the API shows them, the ledger's rows, and the views."""

import re

from everbell.domain.errors import NotFoundError
from everbell.domain.run import RunKey
from everbell.domain.times import US
from everbell.stores.sqlite import SqliteStore
from everbell.stores.sqlite.connection import open_memory
from everbell.stores.sqlite.worker import Inline, Transaction
from support.life.checker.record import (
    FAILED,
    NEVER,
    UNFINISHED,
    Hold,
    Job,
    Look,
    Phase,
    Row,
    Version,
    seconds,
)
from support.life.fields import FIELDS

_UNSET = dict.fromkeys(FIELDS)
"""A response leaves out new fields that are null."""
_WRITES = {
    "INSERT ON runs": "new.slot_us, new.job_id, new.trigger_id, new.reason",
    "UPDATE ON runs": "new.slot_us, new.job_id, new.trigger_id",
    "UPDATE OF version, parked ON jobs": "'jobs'",
    "INSERT ON jobs": "'jobs'",
    "DELETE ON jobs": "'jobs'",
    "INSERT ON holds": "'holds'",
    "UPDATE ON holds": "'holds'",
    "DELETE ON holds": "'holds'",
    "INSERT ON planned_holds": "'holds'",
    "DELETE ON planned_holds": "'holds'",
}


def noting_store(written):
    """Return a store that adds to a dictionary what it has written, so nothing needs polling.

    The second result returns the number of changed rows.
    """
    database = open_memory()
    database.create_scalar_function("note", lambda *key: written.__setitem__(key, None))
    for number, (event, values) in enumerate(_WRITES.items()):
        database.execute(
            f"CREATE TEMP TRIGGER t{number} AFTER {event} BEGIN SELECT note({values}); END"
        )
    only = Inline(Transaction(database, ":memory:", write=True))
    return SqliteStore(only, only), database.total_changes


class Observer:
    """``reader``: an administrator."""

    def __init__(self, world, reader, written):
        self.world = world
        self.record = world.record
        self.reader = reader
        self.written = written

    async def observe(self, user=None, choice=""):
        """Record what has changed; return the runs among that. ``user`` has just sent a request."""
        written = list(self.written)
        rows = []
        self.written.clear()
        # A run can end, and lose its first reason, before it is read.
        reasons = {RunKey(*values[:3]): values[3] for values in written if len(values) == 4}
        if ("jobs",) in written:
            await self._read_jobs(user)
        if ("holds",) in written:
            await self._read_holds(choice)
        for key in (
            RunKey(*entry) for entry in dict.fromkeys(entry[:3] for entry in written if entry[2:])
        ):
            rows += await self._read_run(key, reasons.get(key, ""))
        target = self.world.target
        jobs = self.record.jobs
        for call in target.calls:
            jobs[int(call.run.partition("-")[0])].calls.append(call)
        for message in target.messages:
            job = jobs[int(message.run.partition("-")[0])]
            # A job that failed before it got copies recovers through the run of a copy.
            if "copy_of" in job.body and "@" not in message.job_name:
                job = jobs[job.body["copy_of"]]
            job.messages.append(message)
        target.calls.clear()
        target.messages.clear()
        if written:
            self.world.stay(2.2)
        return rows

    async def _read_jobs(self, user):
        now = self.world.now()
        jobs = self.record.jobs
        listed = {
            body["id"]: _UNSET | body for body in (await self.reader.get("/jobs?limit=200")).data
        }
        for key, body in listed.items():
            job = jobs.setdefault(key, Job(key, []))
            if not job.versions or job.body["version"] != body["version"]:
                author = None if "copy_of" in body else user
                job.versions.append(Version(min(seconds(body["updated_at"]), now), body, author))
            _mark(job.parked, now, is_on=bool(body["parked"]))
        for job in jobs.values():
            if job.id not in listed and job.deleted == NEVER:
                job.deleted = now
                job.deleted_by = user

    async def _read_holds(self, choice):
        now = self.world.now()
        holds = self.record.holds
        # Plans first, so that one which starts between the two requests is in a list.
        plans = (await self.reader.get("/holds?planned=true")).data
        starts = {plan["id"]: seconds(plan["starts_at"]) for plan in plans}
        listed = {body["id"]: body for body in plans + (await self.reader.get("/holds")).data}
        for key, listed_hold in listed.items():
            end = seconds(listed_hold["until"]) if listed_hold["until"] else NEVER
            begin = starts.get(key, now)
            hold = Hold(
                listed_hold["scope"],
                listed_hold["target_id"],
                begin,
                end,
                listed_hold["then"] or "",
                requested=now,
            )
            holds.setdefault(key, hold).is_plan = key in starts
        for key, hold in list(holds.items()):
            if key not in listed and hold.is_plan and hold.end > now:
                del holds[key]  # it was cancelled
            elif key not in listed and hold.removed == NEVER:
                hold.removed = now
                if hold.end > now or choice:
                    hold.end = now
                    hold.choice = choice

    async def read_drains(self):
        drained = {
            node["name"]
            for node in (await self.reader.get("/nodes")).data
            if node["drained"] and node["state"] in {"up", "draining"}
        }
        for process in self.record.processes:
            if process.end == NEVER:
                _mark(process.drained, self.world.now(), is_on=process.name in drained)

    async def _read_run(self, key, first_reason):
        try:
            run = await self.world.store.get_run(key)
        except NotFoundError:
            return []
        job = self.record.jobs[key.job_id]
        times = (run.due_us, run.started_us, run.finished_us)
        slots = (key.slot_us / US, (run.until_us or key.slot_us) / US)
        row = job.rows.setdefault(run.id, Row(run.id, *slots, run.trigger, []))
        if not row.phases and key.trigger_id:
            row.has_input = bool(await self.world.store.read_input(key))
            row.retried = first_reason.partition("retry of ")[2]
        phase = Phase(
            self.world.now(),
            run.state,
            *(time_us and time_us / US for time_us in times),
            run.reason_parts.code,
        )
        if not row.phases or row.last[1:] != phase[1:]:
            row.phases.append(phase)
        if run.state in UNFINISHED:
            self.world.stop_at(phase.due)
        return [(job, row)]

    async def look(self, chance):
        """Record `status`, and some of the other views."""
        reader = self.reader
        now = self.world.now()
        jobs = [job for job in self.record.jobs.values() if job.deleted == NEVER]
        ids = {job.body["name"]: job.id for job in jobs}
        status = (await reader.get("/status")).data
        listed = status["attention"]
        counted = status["failed_work"]
        undone = counted["failed"] + counted["retrying"] + counted["expired"]
        views = {
            "status": {
                problem["job_id"]: (problem["code"], seconds(problem["since"]))
                for problem in listed
            }
        }
        view = chance.choice(["list", "list", "doctor", "metrics", "overview", "why"])
        why = {}
        if view == "list":
            views[view] = dict.fromkeys(
                body["id"] for body in (await reader.get("/jobs?failing=true")).data
            )
        elif view == "doctor":
            found = (finding["found"] for finding in (await reader.get("/doctor")).data)
            names = next(
                (match[1] for text in found if (match := re.search(r" failing: (.*)", text))), ""
            )
            if not names.endswith("..."):
                views[view] = dict.fromkeys(
                    ids[entry.split()[0]] for entry in names.split(", ") if entry
                )
        elif view == "metrics":
            lines = re.findall(
                r"^everbell_job_attention_seconds\{(.*)\} (.*)$",
                (await reader.get("/metrics")).text,
                re.MULTILINE,
            )
            labels = [(dict(re.findall(r'(\w+)="(.*?)"', text)), float(age)) for text, age in lines]
            views[view] = {ids[label["job"]]: (label["cause"], now - age) for label, age in labels}
        elif view == "overview":
            page = (await reader.page("")).text
            if "needy-more" not in page:
                views[view] = dict.fromkeys(map(int, re.findall(r'id="needy-(\d+)"', page)))
        else:
            for job in jobs:
                explanation = (await reader.get(f"/jobs/{job.id}/why")).data
                is_named = (
                    re.search("needs attention|is stalled", str(explanation["facts"])) is not None
                )
                if is_named or not (
                    explanation["state"] in FAILED or explanation["blocked"]
                ):  # or that says it
                    why[job.id] = is_named
        self.record.looks.append(Look(now, views, why, undone))


def _mark(spans, now, *, is_on):
    was_on = bool(spans) and spans[-1][1] == NEVER
    if is_on and not was_on:
        spans.append((now, NEVER))
    elif was_on and not is_on:
        spans[-1] = (spans[-1][0], now)
