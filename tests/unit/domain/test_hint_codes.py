"""Each hint with a code has its own words on pages, and keeps its text elsewhere."""

from contextvars import Context

import pytest

from everbell.domain.hint_codes import (
    HintCode,
    coded_hint,
    not_on_pages,
)
from everbell.domain.jobs.notes import CodedNote, code_of, joined_notes
from everbell.domain.messages import At, Do, Message, Option
from everbell.web.shared.hints import Link, link_of, time_words, worded
from everbell.web.shared.words import prose, sentence


@pytest.mark.parametrize("code", HintCode)
def test_each_code_has_a_wording(code):
    hint = coded_hint(code, "use `everbell x --y`", 1, 2)

    assert "everbell" not in f"{worded(hint)} {link_of(hint)}"


def test_a_joined_text_keeps_the_code_that_advises_something():
    hint = coded_hint(HintCode.OPEN_RUN, ", see `everbell run get 7-1`", "7-1")

    text = Message("it waits", not_on_pages(" (--wait)"), hint)

    assert text == "it waits (--wait), see `everbell run get 7-1`"
    assert worded(text) == "it waits"
    assert link_of(text) == Link("Open the run", "runs/7-1")


def test_only_the_command_of_a_text_is_marked_as_one():
    html = prose(sentence(t"raise `grace`, or use `{Do('stop')}`"))

    assert html == 'Raise <code>grace</code>, or use <code class="command">everbell stop</code>'


def test_an_option_becomes_a_control():
    text = t"add `{Option('--tz UTC')}`"

    assert worded(text) == "add `UTC` in the field “Time zone”"


def test_notes_that_are_merged_keep_both_codes():
    hint = not_on_pages(" (--cwd)")
    notes = [CodedNote(Message(f"job `{name}` is lost", hint), "lost") for name in "ab"]

    [note] = joined_notes(notes)

    assert note == "each of the jobs `a`, `b` is lost (--cwd)"
    assert worded(note) == "each of the jobs `a`, `b` is lost"
    assert code_of(note) == "lost"


def test_a_page_words_a_time_but_not_the_same_time_in_a_command():
    slot = At(1_799_719_200_000_000)
    text = t"waits for `t2` of {slot}; see `{Do(f'run mark-done --job t2 --slot {slot}')}`"
    page = Context()
    page.run(time_words.set, lambda _: "Tue 03:00")

    assert page.run(worded, text) == (
        "waits for `t2` of Tue 03:00;"
        " see ``everbell run mark-done --job t2 --slot 2027-01-12T02:00:00Z``"
    )


def test_a_t_string_inside_a_message_keeps_its_values():
    advice = t"see `{Do('status')}`"

    assert worded(t"it waits; {advice}") == "it waits; see ``everbell status``"
