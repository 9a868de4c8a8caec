"""Writes the record: jobs and holds as the API shows them, the ledger's rows, and the views."""

from __future__ import annotations

import re

from everbell.domain.errors import NotFoundError
from everbell.domain.job import US
from everbell.domain.run import RunKey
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
        self.world, self.record, self.reader, self.written = world, world.record, reader, written

    async def observe(self, user=None, choice=""):
        """Record what has changed; return the runs among that. ``user`` has just sent a request."""
        written, rows = list(self.written), []
        self.written.clear()
        # A run can end, and lose its first reason, before it is read.
        reasons = {RunKey(*values[:3]): values[3] for values in written if len(values) == 4}
        if ("jobs",) in written:
            await self._read_jobs(user)
        if ("holds",) in written:
            await self._read_holds(choice)
        for key in (RunKey(*it) for it in dict.fromkeys(it[:3] for it in written if it[2:])):
            rows += await self._read_run(key, reasons.get(key, ""))
        target, jobs = self.world.target, self.record.jobs
        for found, name in ((target.calls, "calls"), (target.messages, "messages")):
            for it in found:
                getattr(jobs[int(it.run.partition("-")[0])], name).append(it)
            found.clear()
        if written:
            self.world.stay(2.2)
        return rows

    async def _read_jobs(self, user):
        now, jobs = self.world.now(), self.record.jobs
        listed = {it["id"]: _UNSET | it for it in (await self.reader.get("/jobs?limit=200")).data}
        for key, body in listed.items():
            job = jobs.setdefault(key, Job(key, []))
            if not job.versions or job.body["version"] != body["version"]:
                author = None if "copy_of" in body else user
                job.versions.append(Version(min(seconds(body["updated_at"]), now), body, author))
            _mark(job.parked, now, is_on=bool(body["parked"]))
        for job in jobs.values():
            if job.id not in listed and job.deleted == NEVER:
                job.deleted, job.deleted_by = now, user

    async def _read_holds(self, choice):
        now, holds = self.world.now(), self.record.holds
        # Plans first, so that one which starts between the two requests is in a list.
        plans = (await self.reader.get("/holds?planned=true")).data
        starts = {plan["id"]: seconds(plan["starts_at"]) for plan in plans}
        listed = {it["id"]: it for it in plans + (await self.reader.get("/holds")).data}
        for key, it in listed.items():
            end = seconds(it["until"]) if it["until"] else NEVER
            begin = starts.get(key, now)
            hold = Hold(it["scope"], it["target_id"], begin, end, it["then"] or "", requested=now)
            holds.setdefault(key, hold).is_plan = key in starts
        for key, hold in list(holds.items()):
            if key not in listed and hold.is_plan and hold.end > now:
                del holds[key]  # it was cancelled
            elif key not in listed and hold.removed == NEVER:
                hold.removed = now
                if hold.end > now or choice:
                    hold.end, hold.choice = now, choice

    async def read_drains(self):
        drained = {
            it["name"]
            for it in (await self.reader.get("/nodes")).data
            if it["drained"] and it["state"] in {"up", "draining"}
        }
        for it in self.record.processes:
            if it.end == NEVER:
                _mark(it.drained, self.world.now(), is_on=it.name in drained)

    async def _read_run(self, key, first_reason):
        try:
            run = await self.world.store.get_run(key)
        except NotFoundError:
            return []
        job, times = self.record.jobs[key.job_id], (run.due_us, run.started_us, run.finished_us)
        slots = (key.slot_us / US, (run.until_us or key.slot_us) / US)
        row = job.rows.setdefault(run.id, Row(run.id, *slots, run.trigger, []))
        if not row.phases and key.trigger_id:
            row.has_input = bool(await self.world.store.read_input(key))
            row.retried = first_reason.partition("retry of ")[2]
        phase = Phase(
            self.world.now(), run.state, *(it and it / US for it in times), run.reason_parts.code
        )
        if not row.phases or row.last[1:] != phase[1:]:
            row.phases.append(phase)
        if run.state in UNFINISHED:
            self.world.stop_at(phase.due)
        return [(job, row)]

    async def look(self, chance):
        """Record `status`, and some of the other views."""
        reader, now = self.reader, self.world.now()
        jobs = [it for it in self.record.jobs.values() if it.deleted == NEVER]
        ids = {it.body["name"]: it.id for it in jobs}
        status = (await reader.get("/status")).data
        listed, counted = status["attention"], status["failed_work"]
        undone = counted["failed"] + counted["retrying"] + counted["expired"]
        views = {"status": {it["job_id"]: (it["code"], seconds(it["since"])) for it in listed}}
        view, why = chance.choice(["list", "list", "doctor", "metrics", "overview", "why"]), {}
        if view == "list":
            views[view] = dict.fromkeys(
                it["id"] for it in (await reader.get("/jobs?failing=true")).data
            )
        elif view == "doctor":
            found = (it["found"] for it in (await reader.get("/doctor")).data)
            names = next(
                (it[1] for text in found if (it := re.search(r" failing: (.*)", text))), ""
            )
            if not names.endswith("..."):
                views[view] = dict.fromkeys(ids[it.split()[0]] for it in names.split(", ") if it)
        elif view == "metrics":
            lines = re.findall(
                r"^everbell_job_attention_seconds\{(.*)\} (.*)$",
                (await reader.get("/metrics")).text,
                re.MULTILINE,
            )
            labels = [(dict(re.findall(r'(\w+)="(.*?)"', text)), float(age)) for text, age in lines]
            views[view] = {ids[it["job"]]: (it["cause"], now - age) for it, age in labels}
        elif view == "overview":
            page = (await reader.page("")).text
            if "needy-more" not in page:
                views[view] = dict.fromkeys(map(int, re.findall(r'id="needy-(\d+)"', page)))
        else:
            for job in jobs:
                it = (await reader.get(f"/jobs/{job.id}/why")).data
                is_named = re.search("needs attention|is stalled", str(it["facts"])) is not None
                if is_named or not (it["state"] in FAILED or it["blocked"]):  # or that says it
                    why[job.id] = is_named
        self.record.looks.append(Look(now, views, why, undone))


def _mark(spans, now, *, is_on):
    was_on = bool(spans) and spans[-1][1] == NEVER
    if is_on and not was_on:
        spans.append((now, NEVER))
    elif was_on and not is_on:
        spans[-1] = (spans[-1][0], now)
