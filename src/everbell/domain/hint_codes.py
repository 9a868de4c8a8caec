"""Hints with a code, so that each interface can word them for its own controls.

A hint's own text is for the command line and the API, such as "cancel it with `everbell run cancel
7-1`". The dashboard has a button for that, and finds its wording by the code.
"""

from enum import Enum, auto

from everbell.domain.messages import Do, Message, Text, Value, Written, as_text


class HintCode(Enum):
    """What a hint advises. The comments name the subjects that each code takes."""

    NONE_ON_PAGES = auto()  # a page already shows what the hint leads to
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


class Hint(Value):
    """A part of a message for which the dashboard has other words, or a control."""

    __slots__ = ("code", "on_pages", "subjects", "wording")

    def __init__(
        self, wording: Written, on_pages: Written, code: HintCode, subjects: tuple[int | str, ...]
    ) -> None:
        self.wording = Message(wording)
        """What the other interfaces say."""
        self.on_pages = as_text(on_pages)
        """What a page says in its place, in front of its own words for the code."""
        self.code = code
        self.subjects = subjects
        """The ids of what the hint is about."""
        super().__init__(str(self.wording))

    def replace(self, old: str, new: str) -> Message:
        """Return the hint with other words, on pages too."""
        on_pages = self.on_pages.replace(old, new)
        return Hint(self.wording.replace(old, new), on_pages, self.code, self.subjects)


def coded_hint(code: HintCode, text: Written, *subjects: int | str) -> Hint:
    """Return a hint for an error, or for ``with_hint``."""
    return Hint(text, "", code, subjects)


def not_on_pages(text: Written) -> Hint:
    """Return a hint, or a part of a message, that pages leave out."""
    return coded_hint(HintCode.NONE_ON_PAGES, text)


def restated(
    text: Written, on_pages: Written, code: HintCode = HintCode.NONE_ON_PAGES, *subjects: int | str
) -> Hint:
    """Return a text for which pages say ``on_pages``."""
    return Hint(text, on_pages, code, subjects)


def with_hint(statement: Written, hint: Written) -> Message:
    """Return a statement and its hint as one message, for a warning or an explanation."""
    if not isinstance(hint, Hint):
        return Message(statement, "; ", hint)
    on_pages = "; " + hint.on_pages if hint.on_pages else ""
    return Message(statement, Hint("; " + hint.wording, on_pages, hint.code, hint.subjects))


def without_hints(text: Written, *, on_pages: bool = False) -> Message:
    """Return a message in which each hint is replaced by one of its two wordings."""
    pieces: list[Text] = []
    for part in Message(text).parts:
        if isinstance(part, Hint):
            wording = part.on_pages if on_pages else part.wording
            pieces.append(without_hints(wording, on_pages=on_pages))
        else:
            pieces.append(part)
    return Message(*pieces)


def advising_hint(text: Written) -> Hint | None:
    """Return the first hint of a message that leads to a control; None = it has none."""
    for part in Message(text).parts:
        if isinstance(part, Hint):
            is_advising = part.code is not HintCode.NONE_ON_PAGES
            if hint := part if is_advising else advising_hint(part.wording):
                return hint
    return None


def with_command(text: Written, old: Do, new: Do) -> Message:
    """Return a message with another command in place of one, also inside its hints."""
    pieces: list[Text] = []
    for part in Message(text).parts:
        if isinstance(part, Hint):
            wording = with_command(part.wording, old, new)
            pieces.append(Hint(wording, part.on_pages, part.code, part.subjects))
        else:
            pieces.append(new if isinstance(part, Do) and part == old else part)
    return Message(*pieces)


def see_run(run_id: str) -> Hint:
    """Return the hint to look at a run."""
    return coded_hint(HintCode.OPEN_RUN, t"see `{Do(f'run get {run_id}')}`", run_id)


def cancel_hint(purpose: str, run_id: str) -> Hint:
    """Return the hint to cancel a run. It begins with ``purpose``, such as "to stop it"."""
    advice = Message(purpose, t": `{Do(f'run cancel {run_id}')}`")
    return coded_hint(HintCode.CANCEL_RUN, advice, run_id)


STORE_AS_SECRET = restated(
    t"store it with `{Do('secret set NAME')}`, and write ${{secret.NAME}}",
    "store it as a secret, and write ${secret.NAME}",
    HintCode.LIST_SECRETS,
)
