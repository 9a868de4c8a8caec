"""Hints with a code, so that each interface can word them for its own controls.

A hint's own text is for the command line and the API, such as "cancel it with `everbell run cancel
7-1`". The dashboard has a button for that, and finds its wording by the code.
"""

from enum import Enum, auto


class HintCode(Enum):
    """What a hint advises. The comments name the subjects that each code takes."""

    NONE_ON_PAGES = auto()  # a page already shows what the hint leads to
    COMMAND_ONLY = auto()  # no page can do this, so the command stays
    OPTIONS_ARE_FIELDS = auto()  # the options in the statement are fields of the job form
    CANCEL_PLAN = auto()  # planned hold
    CANCEL_RUN = auto()  # run
    CANCEL_FUTURE_RUNS = auto()
    DISMISS_RUN = auto()  # run
    OPEN_JOB = auto()  # job
    OPEN_RUN = auto()  # run
    RETRY_SCHEDULED_RUN = auto()  # run
    RUN_LATER = auto()  # job
    SKIP_RUN = auto()  # job
    UNDO_SKIP = auto()  # job, slot (us)
    BACKFILL = auto()  # job
    CHOOSE_MACHINE = auto()  # job
    RUN_HELD_SLOTS = auto()
    PAUSE_RETRIES = auto()
    CHOOSE_AT_RELEASE = auto()  # cause
    LIST_MISSED_RUNS = auto()
    LIST_NEXT_RUNS = auto()
    LIST_FAILED_WORK = auto()  # job
    RETRY_FAILED_WORK = auto()  # job
    LIST_DELETED_JOBS = auto()
    LIST_NODES = auto()
    LIST_SECRETS = auto()


class Hinted(str):
    """A hint, or a statement with one. An f-string loses the code, so use ``joined_text``.

    msgspec and YAML refuse a subclass of ``str``, so convert it with ``str()`` for them.
    """

    __slots__ = ("code", "statement", "subjects")
    code: HintCode
    statement: str
    """What a page says in front of its own words for the hint; "" = nothing."""
    subjects: tuple[int | str, ...]
    """The ids of what the hint is about."""


def coded_hint(code: HintCode, text: str, *subjects: int | str) -> Hinted:
    """Return a hint for an error, or for ``with_hint``."""
    return _hinted(text, code, "", subjects)


def not_on_pages(text: str) -> Hinted:
    """Return a hint, or a part of a text, that pages leave out."""
    return coded_hint(HintCode.NONE_ON_PAGES, text)


def restated(
    text: str, statement: str, code: HintCode = HintCode.NONE_ON_PAGES, *subjects: int | str
) -> Hinted:
    """Return a text for which pages say ``statement``."""
    return _hinted(text, code, statement, subjects)


def command_only(text: str) -> Hinted:
    """Return a text whose commands, which are in backticks, have no control on any page."""
    return restated(text, text, HintCode.COMMAND_ONLY)


def with_options(text: str) -> Hinted:
    """Return a text whose options, which are in backticks, are fields of the job form."""
    return restated(text, text, HintCode.OPTIONS_ARE_FIELDS)


def with_hint(statement: str, hint: Hinted) -> Hinted:
    """Return a statement and its hint as one text, for a warning or an explanation."""
    on_pages = "; ".join(filter(None, (_statement_of(statement), hint.statement)))
    return _hinted(f"{statement}; {hint}", hint.code, on_pages, hint.subjects)


def joined_text(*parts: str) -> str:
    """Return the parts as one text, with the first of their codes that advises something."""
    hints = [part for part in parts if isinstance(part, Hinted)]
    if not hints:
        return "".join(parts)
    first = next((hint for hint in hints if hint.code is not HintCode.NONE_ON_PAGES), hints[0])
    statement = "".join(map(_statement_of, parts))
    return _hinted("".join(parts), first.code, statement, first.subjects)


def replaced_text(text: str, old: str, new: str) -> str:
    """Return a text with the first ``old`` replaced, and with its code."""
    replaced = text.replace(old, new, 1)
    if not isinstance(text, Hinted):
        return replaced
    return _hinted(replaced, text.code, text.statement.replace(old, new, 1), text.subjects)


def see_run(run_id: str) -> Hinted:
    """Return the hint to look at a run."""
    return coded_hint(HintCode.OPEN_RUN, f"see `everbell run get {run_id}`", run_id)


def _statement_of(text: str) -> str:
    return text.statement if isinstance(text, Hinted) else text


def _hinted(text: str, code: HintCode, statement: str, subjects: tuple[int | str, ...]) -> Hinted:
    hinted = Hinted(text)
    hinted.code = code
    hinted.statement = statement
    hinted.subjects = subjects
    return hinted


STORE_AS_SECRET = restated(
    "store it with `everbell secret set NAME`, and write ${secret.NAME}",
    "store it as a secret, and write ${secret.NAME}",
    HintCode.LIST_SECRETS,
)
