"""Words the hints of errors and warnings for the dashboard, which has no commands or options."""

import re
from typing import NamedTuple
from urllib.parse import quote

from everbell.domain.errors import UserError
from everbell.domain.hint_codes import HintCode, Hinted


class Link(NamedTuple):
    """The control that a hint names. ``page`` is its address, from ``Visit.base`` on."""

    label: str
    page: str


class _Wording(NamedTuple):
    """A hint's words, and its link. Each ``{0}`` or ``{1}`` stands for a subject of the hint."""

    words: str
    label: str = ""
    page: str = ""


WORDINGS = {
    HintCode.NONE_ON_PAGES: _Wording(""),
    HintCode.COMMAND_ONLY: _Wording(""),
    HintCode.OPTIONS_ARE_FIELDS: _Wording(""),
    HintCode.CANCEL_PLAN: _Wording("", "Cancel that plan…", "holds/{0}/cancel"),
    HintCode.CANCEL_RUN: _Wording("you can cancel that run", "Cancel the run…", "runs/{0}/cancel"),
    HintCode.CANCEL_FUTURE_RUNS: _Wording(
        "cancel some, or raise `api.max_future_runs`", "Show the future runs", "runs?show=future"
    ),
    HintCode.DISMISS_RUN: _Wording(
        "you can take it off the list of failed work", "Dismiss it…", "failed/dismiss?id={0}"
    ),
    HintCode.OPEN_JOB: _Wording("", "Open the job", "jobs/{0}"),
    HintCode.OPEN_RUN: _Wording("", "Open the run", "runs/{0}"),
    HintCode.RETRY_SCHEDULED_RUN: _Wording("", "Retry the scheduled run…", "runs/{0}/repair"),
    HintCode.RUN_LATER: _Wording("you can request another run", "Run later…", "jobs/{0}/run-later"),
    HintCode.SKIP_RUN: _Wording("", "Skip or move the next run…", "jobs/{0}/skip"),
    HintCode.UNDO_SKIP: _Wording("", "Undo the skip…", "jobs/{0}/unskip?slot={1}"),
    HintCode.BACKFILL: _Wording("", "Catch up on past runs…", "jobs/{0}/backfill"),
    HintCode.RUN_HELD_SLOTS: _Wording("to keep these runs, choose “Run every one”"),
    HintCode.PAUSE_RETRIES: _Wording(
        "to prevent that, release it, and hold again with “Also pause retries”"
    ),
    HintCode.CHOOSE_AT_RELEASE: _Wording("run the latest, run every one or skip them, because {0}"),
    HintCode.LIST_MISSED_RUNS: _Wording("", "Show the missed runs", "runs?show=missed"),
    HintCode.LIST_NEXT_RUNS: _Wording("", "Show the next runs", "next"),
    HintCode.CHOOSE_MACHINE: _Wording("choose one of them", "Show its machines", "jobs?copies={0}"),
    HintCode.RETRY_FAILED_WORK: _Wording(
        "", "Retry the failed work instead…", "failed/retry?job={0}"
    ),
    HintCode.LIST_FAILED_WORK: _Wording("", "Show the failed work", "failed?job={0}"),
    HintCode.LIST_DELETED_JOBS: _Wording("", "Show the deleted jobs", "jobs/deleted"),
    HintCode.LIST_NODES: _Wording("", "Show the nodes", "nodes"),
    HintCode.LIST_SECRETS: _Wording("", "Show the secrets", "secrets"),
}
_CONTROLS = {
    "--anchor-at": "the field “Count intervals from”",
    "--end-at": "the field “Not after”",
    "--exclude": "the field “Dates and times to leave out”",
    "--on-day-off": "the choice “If a run is on a weekend or one of these days”",
    "--run-now": "the button “Create and run now”",
    "--start-at": "the field “Not before”",
    "--tz": "the field “Time zone”",
}
"""What the job form has for the options that the hints about a schedule name."""
_OPTIONS = re.compile(r"`(--[^`]+)`")
_COMMAND = re.compile(r"`(?:everbell |--)[^`]+`")


def worded(text: str) -> str:
    """Return a text with the dashboard's words for its hint, if that has a code."""
    if not isinstance(text, Hinted):
        return text
    if text.code is HintCode.COMMAND_ONLY:
        return _COMMAND.sub(r"`\g<0>`", text.statement)  # `prose` marks these as commands
    if text.code is HintCode.OPTIONS_ARE_FIELDS:
        return _OPTIONS.sub(_as_controls, text.statement)
    words = WORDINGS[text.code].words.format(*text.subjects)
    return "; ".join(filter(None, (text.statement, words)))


def _as_controls(match: re.Match[str]) -> str:
    """Return options such as ``--tz UTC --run-now`` as the controls that take their values."""
    controls = []
    for given in re.split(" (?=--[a-z])", match[1]):
        option, _, value = given.partition(" ")
        control = _CONTROLS.get(option, f"`{option}`")
        if value.startswith("@"):  # only the command line reads a file
            controls.append(f"their dates in {control}")
        else:
            controls.append(f"`{value}` in {control}" if value else control)
    return " and ".join(controls)


def link_of(text: str) -> Link | None:
    """Return the link to the control that a text's hint names; None = there is none."""
    if not isinstance(text, Hinted):
        return None
    wording = WORDINGS[text.code]
    subjects = [quote(str(subject), safe="") for subject in text.subjects]
    return Link(wording.label, wording.page.format(*subjects)) if wording.page else None


def links_of(error: UserError) -> list[Link]:
    """Return the links of an error's hints, each once."""
    texts = [error.hint, *(problem.hint for problem in error.problems)]
    return list(dict.fromkeys(filter(None, map(link_of, texts))))
