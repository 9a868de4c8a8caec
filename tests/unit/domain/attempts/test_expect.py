"""The rules of `expect`: how they judge an outcome, how texts are found, and what is refused."""

import random

import pytest

from everbell.core.attempts.sequence import TextSearch
from everbell.domain.attempts.expect import expect_warnings, in_words, judge
from everbell.domain.errors import ValidationError
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.job_rules import own_problems
from everbell.domain.jobs.policies import Expect
from everbell.domain.run import Outcome
from everbell.shapes.job import to_draft
from support.effort import EFFORT

COMMAND = CommandAction(argv=("true",))
HTTP = {"kind": "http", "url": "https://example.com/"}
PYTHON = {"kind": "python", "function": "a:b"}
EXTERNAL = {"kind": "external"}
QUEUE = {"kind": "queue", "driver": "a"}
NOTIFY = {"kind": "notify", "to": ["a@example.com"]}


def exited(code, **more):
    """Return the outcome before the rules apply: any code but 0 or None is a failure."""
    state = "failed" if code else "succeeded"
    return Outcome(**{"state": state, "code": code, "error": "before" if code else "", **more})


@pytest.mark.parametrize(
    ("expect", "outcome", "error"),
    [
        (Expect(codes=(1, 2, 3)), exited(0), "exit code 0, but the job expects 1, 2 or 3"),
        (Expect(min_duration_s=120), exited(0), "exit code 0, but it took 3 s, less than 2 min"),
        (Expect(min_duration_s=4), exited(None), "it took 3 s, less than 4 s"),
        (Expect(min_duration_s=3.95), exited(None), "it took 3.9 s, less than 3.95 s"),
        (
            Expect(codes=(24,), text=("a", "b")),
            exited(24),
            "exit code 24, but the output lacks `b`",
        ),
        (Expect(no_text=("b", "a")), exited(0), "exit code 0, but the output contains `a`"),
    ],
)
def test_a_broken_rule_fails_the_attempt_for_good(expect, outcome, error):
    judged = judge(expect, COMMAND, outcome, took_s=3.9, found_texts={"a"})

    assert judged == Outcome(
        state="failed", code=outcome.code, error=error, reason="expect", retryable=False
    )


@pytest.mark.parametrize(
    "outcome",
    [
        exited(1),
        exited(24, state="timed_out"),
        exited(24, state="cancelled"),
        exited(None, state="failed"),
        exited(None, state="skipped"),
        exited(0, state="failed"),
    ],
)
def test_an_attempt_that_did_not_succeed_for_another_reason_keeps_its_outcome(outcome):
    expect = Expect(codes=(0, 24), text=("a",))

    assert judge(expect, COMMAND, outcome, took_s=0, found_texts=()) == outcome


def test_a_good_code_is_a_success_without_an_error():
    judged = judge(Expect(codes=(24,)), COMMAND, exited(24), took_s=0, found_texts=())

    assert judged == Outcome(state="succeeded", code=24, error="")


def test_a_good_code_does_not_hide_that_helpers_were_stopped():
    outcome = exited(24, flaw="stopped gzip")

    judged = judge(Expect(codes=(24,)), COMMAND, outcome, took_s=0, found_texts=())

    assert judged.state == "failed"
    assert judged.error == "stopped gzip"
    assert judged.retryable is False


def test_texts_are_found_with_and_without_colour_codes_in_chunks_of_any_size():
    line = b"\x1b[1;31m\x1b[KERROR\x1b(B\x1b[m: disk full"  # "ERROR: disk full", partly in red
    for size in range(1, len(line) + 1):
        search = TextSearch(["ERROR: disk", "31m", "ERROR disk"])

        for at in range(0, len(line), size):
            search.write("out", line[at : at + size])

        assert search.found == {"ERROR: disk", "31m"}


def test_texts_are_found_in_each_stream_however_it_is_cut():
    rng = random.Random(1)
    for _ in range(300 * EFFORT):
        texts = ["".join(rng.choices("aé", k=rng.randint(1, 7))) for _ in range(3)]
        search, written = TextSearch(texts), {"out": b"", "err": b""}

        for _ in range(12):
            stream = rng.choice(list(written))
            data = b"".join(rng.choices([b"a", "é".encode()], k=rng.randint(0, 4)))
            cut = rng.randint(0, len(data))  # perhaps between the two bytes of "é"
            search.write(stream, data[:cut])
            search.write(stream, data[cut:])
            written[stream] += data

        in_out = {text for text in texts if text.encode() in written["out"]}
        in_err = {text for text in texts if text.encode() in written["err"]}
        assert search.found == in_out | in_err


def problems_of(expect, **fields):
    """Return the problems of a job with these rules. By default, its action is a command."""
    body = {"name": "a", "action": {"kind": "command", "argv": ["true"]}, "expect": expect}
    try:
        return own_problems(to_draft(body | fields)[0].definition)
    except ValidationError as error:
        return error.problems


def refused(case, expect, *, at, **fields):
    return pytest.param(expect, fields, at, id=case)


@pytest.mark.parametrize(
    ("expect", "fields", "pointer"),
    [
        refused("no rule", {}, at="/expect"),
        refused("no codes", {"codes": []}, at="/expect/codes"),
        refused("a code above 255", {"codes": [256]}, at="/expect/codes/0"),
        refused("a negative code", {"codes": [0, -1]}, at="/expect/codes/1"),
        refused("no texts", {"text": []}, at="/expect/text"),
        refused("not a list", {"text": "done"}, at="/expect/text"),
        refused("eleven texts", {"text": list("abcdefghijk")}, at="/expect/text"),
        refused("an empty text", {"no_text": [""]}, at="/expect/no_text/0"),
        refused("over 200 bytes", {"no_text": ["é" * 101]}, at="/expect/no_text/0"),
        refused("a line feed", {"no_text": ["a\nb"]}, at="/expect/no_text/0"),
        refused("a carriage return", {"no_text": ["a\rb"]}, at="/expect/no_text/0"),
        refused("a control character", {"no_text": ["a\0"]}, at="/expect/no_text/0"),
        refused("the first surrogate", {"no_text": ["\ud800"]}, at="/expect/no_text/0"),
        refused("the last surrogate", {"no_text": ["\udfff"]}, at="/expect/no_text/0"),
        refused("a secret", {"no_text": ["${secret.A}"]}, at="/expect/no_text/0"),
        refused("a clash", {"text": ["a", "no ERROR"], "no_text": ["ERROR"]}, at="/expect/text/1"),
        refused("a duration of zero", {"min_duration": 0}, at="/expect/min_duration"),
        refused("not a duration", {"min_duration": "soon"}, at="/expect/min_duration"),
        refused("the whole timeout", {"min_duration": "1m"}, timeout=60, at="/expect/min_duration"),
        refused("past grace", {"min_duration": "1h"}, action=EXTERNAL, at="/expect/min_duration"),
        refused("a function has no code", {"codes": [0]}, action=PYTHON, at="/expect/codes"),
        refused("a batch", {"text": ["a"]}, action=HTTP | {"batch": True}, at="/expect"),
        refused("a queue", {"text": ["a"]}, action=QUEUE, at="/expect"),
        refused("a notification", {"text": ["a"]}, action=NOTIFY, at="/expect"),
    ],
)
def test_bad_rules_are_refused_with_their_field(expect, fields, pointer):
    [problem] = problems_of(expect, **fields)

    assert problem.pointer == pointer
    assert problem.message
    assert "`success`" not in problem.hint  # that advice is only for the case below


def test_exit_codes_for_an_http_request_are_refused_with_the_advice_to_use_success():
    [problem] = problems_of({"codes": [0]}, action=HTTP)

    assert problem.pointer == "/expect/codes"
    assert problem.message
    assert "`success`" in problem.hint


@pytest.mark.parametrize(
    ("expect", "words"),
    [
        (Expect(codes=(0, 24), text=("a",)), "exit code 0 or 24; output with `a`"),
        (Expect(codes=(24,)), "exit code 24"),
        (Expect(no_text=("a", "b|c")), "output without `a`; output without `b|c`"),
        (Expect(min_duration_s=59, no_text=("a",)), "at least 59s; output without `a`"),
        (Expect(min_duration_s=60), "at least 1m"),
    ],
)
def test_rules_in_words(expect, words):
    assert in_words(expect) == words


def warnings_about(expect):
    return list(expect_warnings(Definition(name="a", action=COMMAND, expect=expect), timeout_s=60))


@pytest.mark.parametrize(
    ("expect", "text"),
    [
        pytest.param(Expect(codes=(24,)), "fails with exit code 0", id="0 is not a good code"),
        pytest.param(Expect(no_text=("a", "b|c")), "text `b|c`", id="it looks like a pattern"),
        pytest.param(Expect(min_duration_s=60), "the default timeout of 1m", id="it can't succeed"),
    ],
)
def test_a_rule_that_may_surprise_its_author_gets_a_warning(expect, text):
    [warning] = warnings_about(expect)

    assert warning.startswith("job `a`")
    assert text in warning


def test_ordinary_rules_get_no_warning():
    assert warnings_about(Expect(codes=(0, 24), text=("a",))) == []
    assert warnings_about(Expect(min_duration_s=59, no_text=("a",))) == []
