"""The rules of `expect`: how they judge an outcome, how texts are found, and what is refused."""

import random

import pytest

from everbell.core.attempts.sequence import TextSearch
from everbell.domain.attempts.expect import expect_warnings, in_words, judge
from everbell.domain.errors import ValidationError
from everbell.domain.job import CommandAction, Definition, Expect
from everbell.domain.jobs.job_rules import own_problems
from everbell.domain.run import Outcome
from everbell.shapes.job import to_draft
from support.effort import EFFORT

TRUE = CommandAction(argv=("true",))
HTTP = {"kind": "http", "url": "https://example.com/"}


def exited(code, **more):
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
    assert judge(expect, TRUE, outcome, 3.9, {"a"}) == Outcome(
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
def test_other_ends_stay_as_they_are(outcome):
    assert judge(Expect(codes=(0, 24), text=("a",)), TRUE, outcome, 0, ()) == outcome


def test_a_good_code_is_a_success_without_an_error():
    assert judge(Expect(codes=(24,)), TRUE, exited(24), 0, ()) == exited(
        24, state="succeeded", error=""
    )


def test_a_good_code_does_not_hide_that_helpers_were_stopped():
    found = judge(Expect(codes=(24,)), TRUE, exited(24, flaw="stopped gzip"), 0, ())
    assert found.state == "failed"
    assert found.error == "stopped gzip"
    assert found.retryable is False


def test_colour_codes_do_not_hide_a_text():
    line = b"\x1b[1;31m\x1b[KERROR\x1b(B\x1b[m: disk full"
    for size in range(1, len(line) + 1):
        search = TextSearch(["ERROR: disk", "31m", "ERROR disk"])
        for at in range(0, len(line), size):
            search.write("out", line[at : at + size])
        assert search.found == {"ERROR: disk", "31m"}


def test_texts_are_found_in_each_stream_however_it_is_cut():
    choose = random.Random(1)
    for _ in range(300 * EFFORT):
        texts = ["".join(choose.choices("aé", k=choose.randint(1, 7))) for _ in range(3)]
        search, whole = TextSearch(texts), {"out": b"", "err": b""}
        for _ in range(12):
            stream = choose.choice(list(whole))
            data = b"".join(choose.choices([b"a", "é".encode()], k=choose.randint(0, 4)))
            cut = choose.randint(0, len(data))
            search.write(stream, data[:cut])
            search.write(stream, data[cut:])
            whole[stream] += data
        assert search.found == {
            it for it in texts if any(it.encode() in data for data in whole.values())
        }


@pytest.mark.parametrize(
    ("expect", "others", "pointer"),
    [
        ({}, {}, ""),
        ({"codes": []}, {}, "/codes"),
        ({"codes": [256]}, {}, "/codes/0"),
        ({"codes": [0, -1]}, {}, "/codes/1"),
        ({"text": []}, {}, "/text"),
        ({"text": "done"}, {}, "/text"),
        ({"text": list("abcdefghijk")}, {}, "/text"),
        *(
            ({"no_text": [text]}, {}, "/no_text/0")
            for text in ("", "é" * 101, "a\nb", "a\rb", "a\0", "\ud800", "\udfff", "${secret.A}")
        ),
        ({"text": ["a", "no ERROR"], "no_text": ["ERROR"]}, {}, "/text/1"),
        ({"min_duration": 0}, {}, "/min_duration"),
        ({"min_duration": "soon"}, {}, "/min_duration"),
        ({"min_duration": "1m"}, {"timeout": 60}, "/min_duration"),
        ({"min_duration": "1h"}, {"action": {"kind": "external"}}, "/min_duration"),
        ({"codes": [0]}, {"action": HTTP}, "/codes"),
        ({"codes": [0]}, {"action": {"kind": "python", "function": "a:b"}}, "/codes"),
        ({"text": ["a"]}, {"action": HTTP | {"batch": True}}, ""),
        ({"text": ["a"]}, {"action": {"kind": "queue", "driver": "a"}}, ""),
        ({"text": ["a"]}, {"action": {"kind": "notify", "to": ["a@example.com"]}}, ""),
    ],
)
def test_bad_rules_are_refused_with_their_field(expect, others, pointer):
    body = {"name": "a", "action": {"kind": "command", "argv": ["true"]}, "expect": expect}
    try:
        problems = own_problems(to_draft(body | others)[0].definition)
    except ValidationError as error:
        problems = error.problems
    assert [it.pointer for it in problems] == [f"/expect{pointer}"]
    assert all(it.message and it.hint is not None for it in problems)
    assert ("`success`" in problems[0].hint) == (
        pointer == "/codes" and others.get("action") == HTTP
    )


@pytest.mark.parametrize(
    ("expect", "words", "warning"),
    [
        (Expect(codes=(0, 24), text=("a",)), "exit code 0 or 24; output with `a`", ""),
        (Expect(codes=(24,)), "exit code 24", "fails with exit code 0"),
        (Expect(no_text=("a", "b|c")), "output without `a`; output without `b|c`", "text `b|c`"),
        (Expect(min_duration_s=59, no_text=("a",)), "at least 59s; output without `a`", ""),
        (Expect(min_duration_s=60), "at least 1m", "the default timeout of 1m"),
    ],
)
def test_rules_in_words_and_what_may_surprise_their_author(expect, words, warning):
    assert in_words(expect) == words
    found = expect_warnings(Definition(name="a", action=TRUE, expect=expect), 60)
    assert [it.startswith("job `a`") and warning in it for it in found] == [True] * bool(warning)
