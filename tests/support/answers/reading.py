"""What all readers share.

A *reader* asks one interface about every situation, and yields each job's name with a dict of
answers. The keys are attributes of ``Truth``. A question that isn't among them is *unanswered*.
"""

import html
import re

from support.answers.situations import SITUATIONS
from support.answers.week import written

READERS = {}
STOPPED = {"disabled", "parked", "quarantined"}
FAILED = {"failed", "timed_out", "lost"}


def reader(interface):
    """Add a function that takes the ``AllInterfaces`` to the readers."""

    def add(read):
        READERS[interface] = read
        return read

    return add


def running_job(name):
    """Return the job that has a situation's runs: for a job on each machine, its worst copy."""
    host = SITUATIONS[name].truth.worst_copy
    return f"{name}@{host}" if host else name


def found(pattern, text):
    """Return the first group of a pattern's first match; "" if there is none."""
    match = re.search(pattern, text, re.MULTILINE | re.DOTALL)
    return match[1] if match else ""


def columns(table):
    """Return the rows of an aligned table as dicts, by the headings of its first line."""
    header, *lines = table.splitlines()
    headings = list(re.finditer(r"\S+(?: \S+)*", header))
    ends = [heading.start() for heading in headings[1:]] + [None]
    spans = list(zip(headings, ends, strict=True))
    return [
        {heading[0]: line[heading.start() : end].strip() for heading, end in spans}
        for line in lines
    ]


def state_in(words):
    """Return the answers in words such as "running, failed 2 times"."""
    words = words.lower()
    state = words.partition(", ")[0].replace("waiting for a ping", "awaiting_ping")
    state = re.sub(r" \d+ times", "", state).replace(" ", "_")
    if state in STOPPED:
        return {"state": state}
    has_failed = state in FAILED or "failed once" in words
    return {"state": state, "failures": int(found(r"failed (\d+) times", words) or has_failed)}


def first_promise(runs):
    """Return the first of (time, note) that takes place; None if its note names an obstacle."""
    for at, note in runs:
        if not re.search("skipped|moved to", note):
            is_stopped = re.search("hold|held|parked|disabled|can read|quarantined", note)
            return None if is_stopped else written(at)
    return None


def text_of(markup):
    """Return HTML as one line of text."""
    return " ".join(html.unescape(re.sub(r"<[^>]*>", " ", markup)).split())


def time_in(markup):
    """Return the first time in HTML; None if there is none."""
    return written(found(r'<time datetime="(.*?)"', markup))


def cells_of(row):
    """Return the HTML of each cell of a table's row."""
    return re.findall(r"(?s)<t[dh][ >].*?</t[dh]>", row)


def output_of(text):
    """Return when the attempt that printed this output started; None if there is no output."""
    return found(r"started (\w+ \d\d:\d\d)", text) or None
