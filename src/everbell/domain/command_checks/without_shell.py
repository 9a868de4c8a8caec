"""Finds shell syntax in a command that no shell reads. Pure."""

from itertools import filterfalse

from everbell.domain.jobs.action_rules import SECRET_REFERENCE
from everbell.domain.jobs.programs import SEARCHED_LENGTH
from everbell.domain.shell.lines import read_line, shell_syntax


def without_shell_warning(text: str) -> str:
    """Return a warning if a command that is only split into words seems to be meant for a shell."""
    line = read_line(SECRET_REFERENCE.sub("secret", text[:SEARCHED_LENGTH]))
    part = next(filterfalse(_is_harmless, shell_syntax(line)), "") if line.is_sure else ""
    return f"runs without a shell, so `{part:.80}` is passed on as it is" if part else ""


def _is_harmless(part: str) -> bool:
    """Return whether shell syntax is probably meant literally: a line break, or a URL with `?`."""
    return part == "\n" or ("://" in part and "$" not in part)
