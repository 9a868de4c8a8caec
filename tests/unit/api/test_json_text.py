"""A body that is decoded in pieces has the same value as one that is decoded at once."""

import json
from unittest import mock

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from everbell.domain.errors import LimitError
from everbell.serving import json_text
from everbell.serving.json_text import MAX_EXTREME_NUMBERS, PIECE_BYTES, decode_json
from everbell.serving.problems import JsonError

TEXTS = st.text('\\"{}[],: aé\n', max_size=8)
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(-1e9, 1e9) | TEXTS,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(TEXTS, inner, max_size=4),
    max_leaves=12,
)
PIECE_SIZES = st.integers(2, 20)


@given(VALUES, PIECE_SIZES, st.sampled_from([None, 1]))
def test_the_size_of_the_pieces_changes_no_value(value, piece_bytes, indent):
    body = json.dumps(value, indent=indent).encode()
    with mock.patch.object(json_text, "PIECE_BYTES", piece_bytes):
        assert repr(decode_json(body)) == repr(value)


@given(TEXTS, VALUES, PIECE_SIZES)
def test_a_duplicate_key_is_found_in_any_spelling_and_after_any_value(key, value, piece_bytes):
    body = f"{{{json.dumps(key)}: {json.dumps(value)}, {json.dumps(key, ensure_ascii=False)} :1}}"
    with (
        mock.patch.object(json_text, "PIECE_BYTES", piece_bytes),
        pytest.raises(JsonError, match="duplicate key"),
    ):
        decode_json(body.encode())


def test_no_call_decodes_many_numbers(monkeypatch):
    sizes = []
    decode = msgspec.json.decode
    monkeypatch.setattr(
        msgspec.json, "decode", lambda text: sizes.append(len(text)) or decode(text)
    )
    value = {"jobs": [{"data": [0.5] * PIECE_BYTES}]}
    assert decode_json(json.dumps(value).encode()) == value
    assert 0 < max(sizes) <= PIECE_BYTES


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b"[" + b"0,\n" * PIECE_BYTES + b"x]", f"at line {PIECE_BYTES + 1}, column 1"),
        (b'["' + b"a" * PIECE_BYTES + b'", "\xff"]', "not UTF-8"),
        (b"[" * 102 + b" " * PIECE_BYTES + b"]" * 102, "nested too deeply"),
    ],
    ids=["syntax", "encoding", "depth"],
)
def test_a_problem_in_a_large_body_is_named(body, message):
    with pytest.raises(JsonError, match=message):
        decode_json(body)


@pytest.mark.parametrize("number", [5e-324, -1.7e308, 10**300])
def test_only_a_few_numbers_may_be_slow_to_read(number):
    few = [number] * MAX_EXTREME_NUMBERS + [0, 1e-200, 2**64]
    assert decode_json(json.dumps(few).encode()) == few
    with pytest.raises(LimitError, match="201 numbers"):
        decode_json(json.dumps({"data": [*few, number]}).encode())


def test_the_column_of_an_error_counts_characters():
    with pytest.raises(JsonError, match="line 1, column 8:"):
        decode_json('["日本語" x]'.encode())
