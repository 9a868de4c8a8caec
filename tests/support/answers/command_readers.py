"""Readers of what the command line prints for people."""

import csv
import re

from support.answers.reading import (
    columns,
    first_promise,
    found,
    output_of,
    reader,
    running_job,
    state_in,
)
from support.answers.situations import SITUATIONS
from support.answers.week import MONDAY, NOW, moment, written

TIME = r"((?:[\d-]+ )?\d\d:\d\d:\d\d)"
"""In a table, a time has no year. In a sentence, it has no date if it is today."""
KINDS = {
    "a retry": "retry",
    "a moved run": "moved",
    "a requested run": "requested",
    "a chained run": "chained",
}
PHRASES_OF_WHY = {
    "waits for a node that can read it": "quarantined",
    "the job is parked": "parked",
    "the job is disabled": "disabled",
    "the job is stalled": "stalled",
    r"attempt \d+ starts|: retrying": "retrying",
    "waiting for a ping": "awaiting_ping",
    "has been running": "running",
    "and timed out": "timed_out",
    "lost its run": "lost",
    "and succeeded": "succeeded",
    "and failed|its last run failed|` failed at|`: failed": "failed",
    "it waits for `": "waiting",
}
"""The state that each phrase means. The first that `why` prints counts."""


def time_of(text):
    """Return the first time in a text; None if there is none."""
    day, _, clock = found(TIME, text).rpartition(" ")
    if not clock:
        return None
    day = day or f"{moment(NOW):%m-%d}"
    return written(f"{MONDAY.year}-{day[-5:]}T{clock}Z")


def piped(installation, *words):
    """Return the rows that a command prints into a pipe."""
    return list(csv.DictReader(installation.command(*words).splitlines(), delimiter="\t"))


@reader("job list on a terminal")
def job_list(installation):
    for row in columns(installation.command_on_terminal("job", "list")):
        answers = {
            "last_start": time_of(row["LAST UTC"]),
            "next_start": time_of(row["NEXT UTC"]),
            "schedule": row["SCHEDULE"].removesuffix(" (override)") or None,
        }
        # "on hold" alone takes the place of the state, and so claims that the job is OK.
        words = re.sub(r"^on hold, |, hold planned$|(, )?no machine$| \(.*\)$", "", row["STATUS"])
        answers |= {"is_ok": True} if words == "on hold" else state_in(words)
        yield row["NAME"], answers | {"is_held": "on hold" in row["STATUS"]}


@reader("job list in a pipe")
def job_list_in_pipe(installation):
    for row in piped(installation, "job", "list"):
        answers = {
            "state": row["state"],
            "next_at": written(row["next_at"]),
            "obstacle": row["obstacle"],
            "schedule": row["override"] or row["schedule"] or None,
        }
        yield row["name"], answers


@reader("job get")
def job_get(installation):
    for name in SITUATIONS:
        lines = installation.command("job", "get", name).splitlines()
        fields = dict(re.split(" {2,}", line, maxsplit=1) for line in lines)
        now = fields.get("NOW", "").removeprefix(f"{running_job(name)}: ")
        state_now = found(r"^(stalled|retrying|waiting for a ping|waiting|failed)", now)
        state = state_in(state_now or fields.get("STATUS", ""))["state"]
        if fields["ENABLED"] == "no":
            state = "disabled"
        state = next((stop for stop in ("quarantined", "parked") if stop.upper() in fields), state)

        next_start = time_of(fields.get("NEXT", ""))
        kind = KINDS.get(found("next is (.*)", now), "slot")
        answers = {
            "state": state,
            "next_start": next_start,
            "promised_kind": kind if next_start else "",
            "schedule": fields.get("OVERRIDE") or fields.get("SCHEDULE"),
        }
        yield name, answers | {"last_start": time_of(fields.get("LAST", ""))}


def logs_of(installation, *words):
    """Return the answers of a command that prints a job's output. Without a run, it fails."""
    done = installation.try_on_terminal(*words)
    is_older = "the latest run has done no work" in done.stderr
    return {"output_of": output_of(done.stdout), "is_output_older": is_older}


@reader("logs")
def logs(installation):
    for name in SITUATIONS:
        yield name, logs_of(installation, "logs", name)


@reader("run logs --job")
def run_logs(installation):
    for name in SITUATIONS:
        yield name, logs_of(installation, "run", "logs", "--job", name)


@reader("job next JOB")
def next_of_job(installation):
    for name in SITUATIONS:
        rows = piped(installation, "job", "next", running_job(name))
        slots = [(row["utc"], row["note"]) for row in rows if row["note"] != "retry"]
        answers = {"planned_start": first_promise(slots)}
        if SITUATIONS[name].truth.next_kind == "retry":
            retries = [(row["utc"], "") for row in rows if row["note"] == "retry"]
            answers["next_start"] = first_promise(retries)
        yield name, answers


@reader("job next")
def next_of_all(installation):
    until = moment("Sun 00:00").isoformat()
    rows = piped(installation, "job", "next", "--until", until, "-n", "1000")
    for name in SITUATIONS:
        own_rows = [row for row in rows if row["job"] == running_job(name)]
        runs = [(row["at"], row["state"]) for row in own_rows if row["note"] != "retry"]
        retries = [(row["at"], row["state"]) for row in own_rows if row["note"] == "retry"]
        answers = {"retry_at": first_promise(retries)}
        if SITUATIONS[name].truth.next_kind != "chained":  # only `job next JOB` lists that
            answers["planned_start"] = first_promise(runs)
        yield name, answers


@reader("why")
def why(installation):
    for name in SITUATIONS:
        text = installation.command("why", name)
        verdict = text.splitlines()[0]
        states = (state for phrase, state in PHRASES_OF_WHY.items() if re.search(phrase, text))
        # "after" is the next slot. It has a "but" if it won't start; any other start is "next".
        promise = found(r"^next +([^\n]*)", text) or found(
            r"^after +([^\n,]*scheduled[^\n,]*)$", text
        )
        is_overdue = "but has not run" in verdict
        state_before = found(r"^before [^\n]* UTC +(\w+)", text) if is_overdue else ""
        answers = {
            "state": next(states, state_before),
            "next_start": None if is_overdue else time_of(promise),
            "was_edited": "since then: the job was changed" in text,
        }
        if last_success := found(r"last success: ([^\n]*)", text):
            answers["earlier_success"] = time_of(last_success)
        # Any other verdict is about a run that hasn't started.
        if re.search("ran at|running since|a ping since|lost its run", verdict):
            answers["last_start"] = time_of(verdict)
        yield name, answers


@reader("status")
def status(installation):
    text = installation.command("status")
    sections = dict(re.findall(r"(?m)^(\w+) .*\n((?:  .*\n)*)", text))
    problems = sections["stalled"] + sections["parked"] + sections["failing"]
    for name in SITUATIONS:
        line_of_job = rf"^ +(?:\S+  )?`?{running_job(name)}`? ([^\n]*)"
        problem = found(line_of_job, problems)
        lines_of_waiting = " ".join(re.findall(f"(?m){line_of_job}", sections["waiting"]))
        answers = {
            "is_listed_as_failing": bool(problem),
            "is_ok": not problem,
            "awaits_ping": "waiting for a ping" in found(line_of_job, sections["running"]),
        }
        # `status` shows only the first waiting runs, and then counts the others.
        retry_at = time_of(found(r"attempt \d+ starts at (.*)", lines_of_waiting))
        if retry_at or " more" not in sections["waiting"]:
            answers["retry_at"] = retry_at
        yield name, answers
