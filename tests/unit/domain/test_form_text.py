"""A form that is decoded in pieces has the fields that Python's own reader finds."""

from unittest import mock
from urllib.parse import parse_qsl

import pytest
from hypothesis import given
from hypothesis import strategies as st

from everbell.domain import form_text

FRAGMENTS = ["a", "=", "&", "+", "%", "%2", "%26", "%2B", "%C3%A9", "%FF", "é"]


@given(st.lists(st.sampled_from(FRAGMENTS)).map("".join), st.integers(3, 9), st.booleans())
def test_the_fields_are_those_of_parse_qsl(text, piece_bytes, is_strict):
    try:
        expected = parse_qsl(text, True, is_strict, errors="strict", max_num_fields=4)
    except ValueError:
        expected = None
    with mock.patch.object(form_text, "PIECE_BYTES", piece_bytes):
        if expected is None:
            with pytest.raises(ValueError):
                form_text.form_fields(text.encode(), 4, is_strict=is_strict)
        else:
            assert form_text.form_fields(text.encode(), 4, is_strict=is_strict) == expected
