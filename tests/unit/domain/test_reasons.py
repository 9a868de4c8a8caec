"""A person's note in the reason of a run is never read as a code, and stored sentences stay."""

import pytest

from everbell.domain import stored_sentences
from everbell.domain.reasons import CODES, Reason, ReasonCode, of_function, read_reason
from everbell.domain.stored_sentences import Retirement, read_retirement

NOTES = ["", "x", "a: b", "note: x", "note: ", "needs more", *sorted(CODES)]
NOTES += [text for it in ("needs", "start URL") for text in (f"{it}: push", f"note: {it}")]


@pytest.mark.parametrize("code", [None, *ReasonCode])
def test_code_and_note_are_read_as_they_were_written(code):
    for note in NOTES:
        stored = Reason(code, note).stored
        assert read_reason(stored) == (code, note)
        # SQL and earlier releases look only at the start.
        assert (stored.partition(": ")[0] in CODES) == bool(code)


def test_only_a_note_that_is_like_a_code_is_stored_differently():
    assert [Reason(note=it).stored for it in ("a: b", "note: x", "needs: x")] == [
        "a: b",
        "note: x",
        "note: needs: x",
    ]


def test_a_function_can_only_give_the_code_for_nothing_to_do():
    assert [read_reason(of_function(it)).code for it in ("nothing_to_do", "needs")] == [
        "nothing_to_do",
        None,
    ]


def test_stored_sentences_keep_the_bytes_that_earlier_releases_wrote():
    stored = {
        "RESTORE_REASON": "restored from a backup",
        "MACHINE_GONE": "its machine was removed, or no longer has the label of the job",
        "RESENT_NOTE": (
            b"everbell: the connection closed without a response; sending the request again\n"
        ),
        "OWN_LINE_PREFIX": "everbell: ",
        "RETRY_OF": "retry of",
        "RUNS_INSTEAD": "runs instead",
        "PARKED_AFTER_ONE": "1 failed runs in a row",
    }

    assert {name: getattr(stored_sentences, name) for name in stored} == stored


@pytest.mark.parametrize(
    ("ending", "meaning"),
    [
        ("", Retirement.UNKNOWN),
        (", and was disabled before", Retirement.WHILE_DISABLED),
        (", and was enabled before", Retirement.WHILE_ENABLED),
    ],
)
def test_the_retirements_of_earlier_releases_are_read(ending, meaning):
    assert read_retirement(f"the job is no longer in the code of its program{ending}") is meaning
