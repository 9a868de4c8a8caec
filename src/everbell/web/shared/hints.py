"""Words messages for the dashboard, which has controls in place of most commands and options."""

from collections.abc import Callable
from contextvars import ContextVar
from typing import NamedTuple, override
from urllib.parse import quote

from everbell.domain.errors import UserError
from everbell.domain.hint_codes import HintCode, advising_hint, without_hints
from everbell.domain.messages import At, Do, Option, Value, Wording, Written
from everbell.domain.times import time_text


class Link(NamedTuple):
    """The control that a hint names. ``page`` is its address, from ``Visit.base`` on."""

    label: str
    page: str


class _Advice(NamedTuple):
    """A hint's words, and its link. Each ``{0}`` or ``{1}`` stands for a subject of the hint."""

    words: str
    label: str = ""
    page: str = ""


WORDINGS = {
    HintCode.NONE_ON_PAGES: _Advice(""),
    HintCode.CANCEL_PLAN: _Advice("", "Cancel that plan…", "holds/{0}/cancel"),
    HintCode.CANCEL_RUN: _Advice("you can cancel that run", "Cancel the run…", "runs/{0}/cancel"),
    HintCode.CANCEL_FUTURE_RUNS: _Advice(
        "cancel some, or raise `api.max_future_runs`", "Show the future runs", "runs?show=future"
    ),
    HintCode.DISMISS_RUN: _Advice(
        "you can take it off the list of failed work", "Dismiss it…", "failed/dismiss?id={0}"
    ),
    HintCode.OPEN_JOB: _Advice("", "Open the job", "jobs/{0}"),
    HintCode.OPEN_RUN: _Advice("", "Open the run", "runs/{0}"),
    HintCode.RETRY_SCHEDULED_RUN: _Advice("", "Retry the scheduled run…", "runs/{0}/repair"),
    HintCode.RUN_LATER: _Advice("you can request another run", "Run later…", "jobs/{0}/run-later"),
    HintCode.SKIP_RUN: _Advice("", "Skip or move the next run…", "jobs/{0}/skip"),
    HintCode.UNDO_SKIP: _Advice("", "Undo the skip…", "jobs/{0}/unskip?slot={1}"),
    HintCode.BACKFILL: _Advice("", "Catch up on past runs…", "jobs/{0}/backfill"),
    HintCode.RUN_HELD_SLOTS: _Advice("to keep these runs, choose “Run every one”"),
    HintCode.PAUSE_RETRIES: _Advice(
        "to prevent that, release it, and hold again with “Also pause retries”"
    ),
    HintCode.CHOOSE_AT_RELEASE: _Advice("run the latest, run every one or skip them, because {0}"),
    HintCode.LIST_MISSED_RUNS: _Advice("", "Show the missed runs", "runs?show=missed"),
    HintCode.LIST_NEXT_RUNS: _Advice("", "Show the next runs", "next"),
    HintCode.CHOOSE_MACHINE: _Advice("choose one of them", "Show its machines", "jobs?copies={0}"),
    HintCode.RETRY_FAILED_WORK: _Advice(
        "", "Retry the failed work instead…", "failed/retry?job={0}"
    ),
    HintCode.LIST_FAILED_WORK: _Advice("", "Show the failed work", "failed?job={0}"),
    HintCode.LIST_DELETED_JOBS: _Advice("", "Show the deleted jobs", "jobs/deleted"),
    HintCode.LIST_NODES: _Advice("", "Show the nodes", "nodes"),
    HintCode.LIST_SECRETS: _Advice("", "Show the secrets", "secrets"),
}
_CONTROLS = {
    "--anchor-at": "the field “Count intervals from”",
    "--end-at": "the field “Not after”",
    "--exclude": "the field “Dates and times to leave out”",
    "--on-day-off": "the choice “If a run is on a weekend or one of these days”",
    "--start-at": "the field “Not before”",
    "--tz": "the field “Time zone”",
}
"""What the job form has for the options that the hints about a schedule name."""

time_words: ContextVar[Callable[[int], str]] = ContextVar("time_words", default=time_text)
"""Words a time (us) in the zone of the person whose request is being answered."""


class _OnPage(Wording):
    @override
    def value(self, value: Value, *, is_quoted: bool, before: str) -> str:
        match value:
            case Do():
                return f"``{value}``"  # no page can do this; `prose` marks it as a command
            case Option():
                return _as_control(value.text)
            case At():
                return time_words.get()(value.at_us)
        return super().value(value, is_quoted=is_quoted, before=before)


def worded(text: Written) -> str:
    """Return a message in the dashboard's words."""
    if isinstance(text, str):
        return text
    statement = _OnPage().of(without_hints(text, on_pages=True))
    hint = advising_hint(text)
    words = WORDINGS[hint.code].words.format(*hint.subjects) if hint else ""
    return "; ".join(filter(None, (statement, words)))


def _as_control(given: str) -> str:
    """Return an option such as ``--tz UTC`` as the control that takes its value."""
    option, _, value = given.partition(" ")
    control = _CONTROLS.get(option, f"`{option}`")
    return f"`{value}` in {control}" if value else control


def link_of(text: Written) -> Link | None:
    """Return the link to the control that a message's hint names; None = there is none."""
    hint = advising_hint(text)
    if hint is None:
        return None
    wording = WORDINGS[hint.code]
    subjects = [quote(str(subject), safe="") for subject in hint.subjects]
    return Link(wording.label, wording.page.format(*subjects)) if wording.page else None


def links_of(error: UserError) -> list[Link]:
    """Return the links of an error's hints, each once."""
    texts = [error.advice, *(problem.hint for problem in error.problems)]
    return list(dict.fromkeys(filter(None, map(link_of, texts))))
