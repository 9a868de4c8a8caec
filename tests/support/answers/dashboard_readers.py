"""Readers of the dashboard."""

import re

from support.answers.reading import cells_of, found, output_of, reader, text_of, time_in
from support.answers.situations import SITUATIONS

PHRASES = {
    "No node can read it": "quarantined",
    "Stopped after": "parked",
    "Disabled": "disabled",
    "[Ss]talled": "stalled",
    "retrying": "retrying",
    "Waiting for a ping": "awaiting_ping",
    "Running": "running",
    "Timed out": "timed_out",
    "Lost": "lost",
    "Failed": "failed",
    "[Nn]ewer run (is )?waiting": "waiting",
    "Succeeded": "succeeded",
}
"""The state that each phrase means. The first that a page has counts."""


def state_of(markup):
    """Return the state that a part of a page describes."""
    text = text_of(markup)
    return next((state for phrase, state in PHRASES.items() if re.search(phrase, text)), "")


def kind_of(markup):
    """Return the kind of the start that HTML promises."""
    return found(r"\b(retry|requested|moved|chained)\b", text_of(markup)) or "slot"


def open_tab(installation, tab):
    """Return a tab of the list of jobs, as HTML."""
    return installation.server.open(f"jobs?show={tab}&size=100").html


def rows_of(page):
    """Return the cells of each job in a list, by its name."""
    rows = map(cells_of, re.findall(r'(?s)<tr id="job-.*?</tr>', page))
    return {found(r"<a [^>]*>(.*?)</a>", cells[1]): cells for cells in rows}


def counts_of(page):
    """Return the number beside each tab of a list."""
    tabs = re.findall(r"show=(\w+).*?<small>(\d+)", found('<nav class="tabs"(.*?)</nav>', page))
    assert tabs, "the tabs have no counts"
    return {tab: int(count) for tab, count in tabs}


@reader("dashboard's list")
def job_list(installation):
    failing = rows_of(open_tab(installation, "failing"))
    for name, cells in rows_of(open_tab(installation, "all")).items():
        _box, _name, _schedule, _strip, last, _duration, coming, _actions = cells
        next_start = None if "due" in text_of(coming) else time_in(coming)
        answers = {
            "state": state_of(last + coming),
            "last_start": time_in(found('<small class="when">(.*?)</small>', last)),
            "next_start": next_start,
            "promised_kind": kind_of(coming) if next_start else "",
            "worst_copy": found(rf'"note">{name}@(\w+)', last),
        }
        # The tab lists the copies of a job, which the other tabs leave out.
        is_listed = any(listed.partition("@")[0] == name for listed in failing)
        # It is the list of the overview's count, so it has no job that needs no attention.
        yield name, answers | {"is_ok": not is_listed}


@reader("dashboard's job page")
def job_page(installation):
    ids = {job.name: job.id for job in installation.client.jobs.list()}
    for name in SITUATIONS:
        page = installation.server.open(f"jobs/{ids[name]}")
        assert page.status == 200, name
        head = found("</h1>(.*?)<section", page.html)
        promise = found(r"Next: (.*?</time>[^\n]*)", head)
        last = found('<p id="last">(.*?)</p>', head)
        answers = {
            "state": state_of(re.sub("(?s)<form.*?</form>", "", head)),
            "last_start": time_in(found("Last run:(.*)", last).rpartition("</span>")[2]),
            "next_start": time_in(promise),
            "promised_kind": kind_of(promise) if promise else "",
            "output_of": output_of(found('id="output-h"(.*?)</section>', page.html)),
            "worst_copy": found(rf"Shown for <a[^>]*>{name}@(\w+)", last),
        }
        yield name, answers
