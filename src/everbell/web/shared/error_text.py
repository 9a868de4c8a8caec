"""Words the errors of a form as whole sentences.

The API and the command line put a field's name in front of its problem, as in "name is missing".
A form shows the problem below the field, where it needs a subject of its own.
"""

from everbell.domain.errors import FieldProblem
from everbell.domain.messages import Text
from everbell.web.shared.hints import worded
from everbell.web.shared.words import sentence

_VERBS = frozenset({
    "belongs", "can", "can't", "contains", "differs", "does", "doesn't", "ends", "forms", "has",
    "holds", "is", "isn't", "must", "names", "needs", "refers", "requires", "starts", "would",
})  # fmt: skip
"""The first words of messages that lack a subject."""
_LEAD_BY_START = {
    "at least ": "use",
    "at most ": "use",
    "less than ": "use",
    "more than ": "use",
    "one of ": "use",
    "two ": "use",
    "from ": "use a value",
    "such as ": "use a value",
}
"""The words that turn a description of valid values into an instruction."""
_ARTICLES = ("a ", "an ", "any ")


def sentences(*texts: Text) -> str:
    """Return the texts that aren't empty, each with a capital letter and a full stop."""
    return " ".join(f"{sentence(text).rstrip('.')}." for text in map(worded, texts) if text)


def problem_text(problem: FieldProblem, *, is_below_field: bool) -> str:
    """Return a problem with its hint. Unless it ``is_below_field``, the text names the field."""
    message = _with_subject(problem, is_below_field=is_below_field)
    hint = worded(problem.hint)
    for start, lead in _LEAD_BY_START.items():
        if hint.startswith(start):
            return sentences(message, f"{lead} {hint}")
    if hint.startswith(_ARTICLES) and problem.code == "required":
        return sentences(message, f"enter {hint}")
    if hint.startswith(_ARTICLES) or hint[:1].isdigit():
        # Such a hint may be a noun or a clause; both fit into parentheses.
        return sentences(f"{message} ({hint})")
    return sentences(message, hint)


def _with_subject(problem: FieldProblem, *, is_below_field: bool) -> str:
    message = worded(problem.message)
    path = problem.pointer[1:]
    if is_below_field:
        subject = "this field"
    elif path:
        subject = f"the field `{path}`"
    else:
        subject = "the form"
    first_word = message.partition(" ")[0]
    if first_word in _VERBS:
        return f"{subject} {message}"
    if first_word == "are":
        return f"the values of {subject} {message}"
    if first_word in {"expected", "invalid"} or not is_below_field:
        return f"{subject} is not valid: {message}"
    return message
