"""Splitting text into words gives the answers of the standard library."""

import shlex
from itertools import product

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from everbell.domain.budget import budget
from everbell.domain.shell.words import split_words


def outcome(split, text):
    try:
        return split(text)
    except ValueError:
        return None


def test_every_short_text_is_split_like_shlex():
    for length in range(7):
        for characters in product("a '\"\\", repeat=length):
            text = "".join(characters)
            assert outcome(split_words, text) == outcome(shlex.split, text), text


@given(st.text(st.sampled_from(" \t\r\n\v\f\xa0\0'\"\\#$;é") | st.characters(), max_size=60))
def test_any_text_without_a_continued_line_is_split_like_shlex(text):
    assume("\\\n" not in text)
    assert outcome(split_words, text) == outcome(shlex.split, text)


def test_a_continued_line_is_joined():
    assert split_words('dump db \\\n --all "a\\\nb" c\\\nd') == ["dump", "db", "--all", "ab", "cd"]


@pytest.mark.parametrize("fragment", ["a ", "''", '"a"', "\\a"])
def test_the_budget_stops_a_long_text(fragment):
    def refuse(step):
        raise TimeoutError

    with budget(refuse), pytest.raises(TimeoutError):
        split_words(fragment * 5000)
