"""Chooses the line of a failed program's output that says what went wrong."""

import re
from collections.abc import Sequence
from itertools import pairwise

SEARCHED_LINES = 10
"""An error further from the end may be one that the program survived.

Indented lines and stack frames (*details*) don't count, because a trace can have any length."""
_SEARCHED_LENGTH = 1000
_ERROR = re.compile(
    r"(error|exception)s?\b|n't\b|\b(fatal|panic|fail(s|ed|ure)?|cannot|not|no such|no space|unable"
    r"|denied|refused|invalid|unknown|missing|exceeded|full|killed|timeout|timed out)\b",
    re.IGNORECASE,
)
_HARMLESS = re.compile(
    r"\b(warn|[a-z]{0,30}warning|hint|(0|no|without) (errors?|failed|failures))\b", re.IGNORECASE
)
_VAGUE = re.compile(r"\b(full(?= \w)|not (modified|changed|needed)|timeout[=:])", re.IGNORECASE)
_SUMMARY = re.compile(
    r"previous errors?|errors? above|exiting now|returned status \d|\(code \d+\) at |\] Error \d+$"
    r"|failed to push some refs|could not read from remote|--help\b"
    r"|^(conditions|asserts) failed\.$|^Node\.js v\d"
    r"|^hint: |if it still fails|^to add an exception|^stopping at filesystem"  # Git
    r"|^won't match the local branch|^if that is not the case"  # Git
    r"|^(?-i:LINE \d+|DETAIL|QUERY|CONTEXT): "  # PostgreSQL
    r"|: ok=\d+ "  # Ansible
    r"|^BEGIN failed",  # Perl
    re.IGNORECASE,
)
"""What tools print after the error: that they gave up, their version, details or advice."""
_BARE_CLOSING = re.compile(r"([\w-]{1,30} ){1,2}(failed|with errors)[.!]?", re.IGNORECASE)
"""A script's last words, such as "Backup failed". A longer line may be the real error, as in
"Host key verification failed."."""
_LABELLED = re.compile(r"(fatal|FATAL|ERROR): ")
_RULE = re.compile(r"[-=_*#~ ]+")
_TRACEBACK = "Traceback (most recent call last)"
_FRAME = re.compile(r"\s++at \S")
"""A frame in a stack trace of Java, JavaScript or .NET. The exception is above the frames."""
_GO_LOCATION = re.compile(r"\t\S+\.go:\d")
"""Go doesn't indent the function of a frame, only its location in the next line."""
_NUMBERED_FRAME = re.compile(r"#\d+ ")  # PHP


def _names_error(line: str) -> bool:
    text = line[:_SEARCHED_LENGTH]
    return bool(_ERROR.search(text)) and not text[0].isspace() and not _HARMLESS.search(text)


def cause_in(errors: Sequence[str], output: Sequence[str]) -> str:
    """Return the cause in the error output, unless only the standard output names an error."""
    cause = cause_line(errors)
    if _names_error(cause) or any(line.startswith(_TRACEBACK) for line in errors):
        return cause
    printed = cause_line(output)
    # Ordinary progress has words such as "full backup" and "not modified".
    return printed if _names_error(_VAGUE.sub("-", printed[:_SEARCHED_LENGTH])) else cause


def cause_line(lines: Sequence[str]) -> str:
    """Return the last line that names an error, or else the last line; "" = all are blank.

    A tool's closing summary counts only if there is nothing else. An indented line is a detail of
    another line, and what precedes a traceback is older than its exception.
    """
    written = _without_statistics([line.rstrip() for line in lines if line.strip()])
    cause = _last_error(written)
    return _error_above_closing(written, cause) or cause


def _error_above_closing(written: list[str], cause: str) -> str:
    """Return the labelled error right above a cause that only says "Backup failed"; "" = none."""
    if not _BARE_CLOSING.fullmatch(cause):
        return ""
    lines_above = [above for above, line in pairwise(written) if line == cause]
    if not lines_above:
        return ""
    above = lines_above[-1]
    is_error = _LABELLED.match(above) and not _SUMMARY.search(above[:_SEARCHED_LENGTH])
    return above if is_error else ""


def _without_statistics(written: list[str]) -> list[str]:
    """Leave out rules of dashes, and a closing table between them if it names no error."""
    rules = [at for at, line in enumerate(written) if _RULE.fullmatch(line[:_SEARCHED_LENGTH])]
    # Cut off the table in output such as "upload failed", "-----", "Files: 12", "-----": it is
    # between two rules, ends the output, and directly follows an error.
    if rules and rules[0] > 0 and rules[-1] == len(written) - 1:
        is_harmless = not any(map(_names_error, written[rules[0] :]))
        if is_harmless and len(rules) > 1 and _names_error(written[rules[0] - 1]):
            return written[: rules[0]]
    return [line for line in written if not _RULE.fullmatch(line[:_SEARCHED_LENGTH])]


def _last_error(written: list[str]) -> str:
    """Search backwards for a line that names an error, or that stands right above stack frames.

    ``fallback`` is the answer if there is none: the last line that isn't a tool's closing summary.
    """
    fallback = ""
    searched = 0
    following = ""  # the line below the current one
    for line in reversed(written):
        text = line[:_SEARCHED_LENGTH]
        if searched == SEARCHED_LINES or text.startswith(_TRACEBACK):
            break
        is_detail = _is_detail(text, following)
        # An exception can have any name and message.
        is_exception = bool(_FRAME.match(following)) and not _HARMLESS.search(text)
        following = text
        if not is_detail:
            searched += 1
        elif fallback:
            # A detail is never the error itself, and can only serve as the fallback.
            continue
        if _SUMMARY.search(text):
            continue
        if not is_detail and (is_exception or _names_error(text)):
            return line
        fallback = fallback or line
    if fallback:
        return fallback
    return written[-1] if written else ""


def _is_detail(line: str, following: str) -> bool:
    """Return whether a line is indented, or a frame of a stack trace."""
    return line[0].isspace() or bool(_NUMBERED_FRAME.match(line) or _GO_LOCATION.match(following))
