"""The notes in a run's output about daemons that were stopped with it. Pure."""

from __future__ import annotations

import re

from everbell.domain.reasons import OWN_LINE_PREFIX

_OPENING = f"{OWN_LINE_PREFIX}stopped what had detached from the program: "
_ADVICE = ". To keep such a daemon, set `keep_background` (--keep-background)"
_NOTE = re.compile(f"{re.escape(_OPENING)}(.{{1,500}}?){re.escape(_ADVICE)}")


def detached_note(names: str, *, is_interrupted: bool) -> str:
    """Return the line for the output. No option spares a daemon at a timeout or a cancellation."""
    return f"{_OPENING}{names}{'' if is_interrupted else _ADVICE}\n"


def stopped_daemons_in(output: str) -> str:
    """Return the daemons that a program left at its exit, from its run's output; "" = none."""
    match = _NOTE.search(output)
    return match[1] if match else ""
