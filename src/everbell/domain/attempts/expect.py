"""Checks the rules in a job's ``expect``, and judges an attempt by them. Pure.

For example, with ``--min-duration 5s``, a backup that exits with 0 after one second has failed.
"""

import math
import re
from collections.abc import Collection, Iterator

from msgspec.structs import fields, replace

from everbell.domain.errors import FieldProblem
from everbell.domain.hint_codes import not_on_pages
from everbell.domain.jobs.actions import Action, ExternalAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.jobs.policies import Expect
from everbell.domain.messages import Message, Text
from everbell.domain.reasons import ReasonCode
from everbell.domain.run import Outcome
from everbell.domain.times import duration_text, rough_duration

TEXT_BYTES = 200
"""The longest text, in UTF-8."""
_PATTERN = re.compile(r"\w\|\w|\.\*")
"""Finds signs that a user meant a text as a regular expression, as in ``error|fatal``."""


def judge(
    expect: Expect,
    action: Action,
    outcome: Outcome,
    took_s: float | None,
    found_texts: Collection[str],
) -> Outcome:
    """Return the outcome of an attempt under the job's rules.

    ``took_s`` None = unknown. ``found_texts``: those that were in the output. A broken rule isn't
    retried, because the program may have done its work.
    """
    # The job accepts this non-zero exit code (`--ok-code`), so the attempt has succeeded, unless it
    # has a `flaw`: another problem, such as child processes that had to be killed.
    if outcome.state == "failed" and outcome.code and outcome.code in (expect.codes or ()):
        if outcome.flaw:
            return replace(outcome, error=outcome.flaw, retryable=False)
        outcome = replace(outcome, state="succeeded", error="")
    if outcome.state != "succeeded":
        return outcome
    broken = "; ".join(_broken(expect, outcome.code, took_s, found_texts))
    if not broken:
        return outcome
    if outcome.code is not None:
        name = "status" if kind_of(action).has_status else "exit code"
        broken = f"{name} {outcome.code}, but {broken}"
    return replace(outcome, state="failed", error=broken, reason=ReasonCode.EXPECT, retryable=False)


def _broken(
    expect: Expect, code: int | None, took_s: float | None, found_texts: Collection[str]
) -> Iterator[str]:
    if expect.codes and code is not None and code not in expect.codes:
        yield f"the job expects {_either(expect.codes)}"
        return
    minimum_s = expect.min_duration_s
    if minimum_s is not None and took_s is not None and took_s < minimum_s:
        if minimum_s == int(minimum_s):
            yield f"it took {rough_duration(int(took_s))}, less than {rough_duration(minimum_s)}"
        else:
            yield f"it took {math.floor(took_s * 1000) / 1000:g} s, less than {minimum_s:g} s"
    # One text of each list keeps the error short.
    if missing := [text for text in expect.text or () if text not in found_texts]:
        yield f"the output lacks `{missing[0]}`"
    if present := [text for text in expect.no_text or () if text in found_texts]:
        yield f"the output contains `{present[0]}`"


def _either(codes: tuple[int, ...]) -> str:
    *first, last = map(str, codes)
    return f"{', '.join(first)} or {last}" if first else last


def in_words(expect: Expect) -> str:
    """Return the rules in one line."""
    parts = [f"exit code {_either(expect.codes)}"] if expect.codes else []
    if expect.min_duration_s is not None:
        parts.append(f"at least {duration_text(expect.min_duration_s)}")
    parts += [f"output with `{text}`" for text in expect.text or ()]
    parts += [f"output without `{text}`" for text in expect.no_text or ()]
    return "; ".join(parts)


def expect_problems(job: Definition) -> Iterator[FieldProblem]:
    """Yield the problems of a job's ``expect``, beyond the bounds of its fields."""
    expect = job.expect
    kind = kind_of(job.action)
    if expect is None:
        return
    if not kind.expects:
        yield FieldProblem("/expect", f"can't be used with a {kind.name} action", hint="remove it")
        return
    if expect == Expect():
        *first, last = kind.expects
        hint = f"give {', '.join(first)} or {last}, or remove it"
        yield FieldProblem("/expect", "has no rule", hint=hint)
    if getattr(job.action, "batch", False):
        hint = "the runs of a batch share one response; remove one of the two"
        yield FieldProblem("/expect", "can't be used with batch", hint=hint)
    for field in fields(Expect):
        rule = field.name.removesuffix("_s")
        if getattr(expect, field.name) is not None and rule not in kind.expects:
            is_http = kind_of(job.action).has_status
            hint = "list the good statuses in the action's `success`" if is_http else "remove it"
            message = f"can't be used with the action {kind.name}, which has no exit code"
            yield FieldProblem(f"/expect/{rule}", message, hint=hint)
    yield from _duration_problems(job, expect.min_duration_s)
    for rule, texts in (("text", expect.text), ("no_text", expect.no_text)):
        for index, text in enumerate(texts or ()):
            yield from _text_problems(f"/expect/{rule}/{index}", text)
    forbidden_texts = [text for text in expect.no_text or () if text]
    for index, text in enumerate(expect.text or ()):
        part = next((forbidden for forbidden in forbidden_texts if forbidden in text), "")
        if part:
            message = f"contains the forbidden text {part[:40]!r}, so no run could succeed"
            hint = "make the forbidden text more specific"
            yield FieldProblem(f"/expect/text/{index}", message, hint=hint)


def _duration_problems(job: Definition, minimum_s: float | None) -> Iterator[FieldProblem]:
    limit_s = job.timeout_s
    if limit_s is None and isinstance(job.action, ExternalAction):
        limit_s = job.action.grace_s
    if minimum_s is not None and limit_s is not None and minimum_s >= limit_s:
        message = f"is not below the timeout of {duration_text(limit_s)}, so no run could succeed"
        yield FieldProblem("/expect/min_duration", message, hint="lower it, or raise `timeout`")


def _is_unprintable(character: str) -> bool:
    is_control = character < " " and character != "\t"
    is_surrogate = "\ud800" <= character <= "\udfff"
    return is_control or is_surrogate


def _text_problems(pointer: str, text: str) -> Iterator[FieldProblem]:
    size = len(text.encode(errors="replace"))
    if size > TEXT_BYTES:
        yield FieldProblem(pointer, f"is {size} bytes long", hint=f"at most {TEXT_BYTES}")
    elif "\n" in text or "\r" in text:
        yield FieldProblem(pointer, "has a line break", hint="give each line as its own text")
    elif any(map(_is_unprintable, text)):
        yield FieldProblem(pointer, "has characters that can't be printed", hint="remove them")
    elif "${secret." in text:
        hint = "secrets are hidden before the output is searched; use another text"
        yield FieldProblem(pointer, "refers to a secret", hint=hint)


def expect_warnings(job: Definition, timeout_s: float) -> Iterator[Text]:
    """Yield what may surprise the author. ``timeout_s``: the job's own, or the node's default."""
    if job.expect is None:
        return
    name = f"job `{job.name:.80}`"
    if job.expect.codes and 0 not in job.expect.codes:
        yield Message(
            f"{name} fails with exit code 0; to accept it too, add 0 to its codes",
            not_on_pages(" (--ok-code 0)"),
        )
    if pattern := next(filter(_PATTERN.search, job.expect.no_text or ()), ""):
        yield (
            f"{name} fails only on the exact text `{pattern:.80}`, which is not read as a pattern;"
            " give each text on its own"
        )
    if (job.expect.min_duration_s or 0) >= timeout_s:
        yield Message(
            f"{name} can't succeed: its min_duration is not below the default timeout of"
            f" {duration_text(timeout_s)}; give it a longer one",
            not_on_pages(" (--timeout)"),
        )
