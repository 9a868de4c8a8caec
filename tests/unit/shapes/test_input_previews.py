"""Short forms of the inputs in a list of runs."""

import pytest

from everbell.shapes.input_previews import MAX_LENGTH, input_previews


def previews(*inputs):
    by_run = input_previews({"job": dict(enumerate(inputs))})
    return [by_run[number] for number in range(len(inputs))]


def test_the_values_that_differ_are_shown():
    first, second = previews(
        {"data": {"kind": "mail", "user": 7}}, {"data": {"kind": "mail", "user": 8}}
    )
    assert first == "user: 7; …"
    assert second == "user: 8; …"


def test_names_that_only_resemble_a_secret_and_missing_keys_tell_runs_apart():
    assert previews({"data": {"author": 1, "s3_key": 2}}, {"data": {"author": 3, "s3_key": 4}}) == [
        "author: 1; s3_key: 2",
        "author: 3; s3_key: 4",
    ]
    common = dict.fromkeys("abc", 1)
    assert previews({"data": common | {"x": 1}}, {"data": common | {"y": 1}}) == [
        "x: 1; …",
        "y: 1; …",
    ]


def test_long_values_are_shown_where_they_begin_to_differ():
    first, second = previews(*({"args": ["/srv/" + "long/" * 60 + name]} for name in ("a", "b")))
    assert first.endswith("long/a")
    assert second.endswith("long/b")
    assert len(first) <= MAX_LENGTH


def test_a_run_without_input_has_no_preview():
    assert previews({}, {"data": 1}) == ["", "data: 1"]


@pytest.mark.parametrize(
    "run_input",
    [
        {"data": {"password": "hush hush"}},
        {"data": {"tokens": ["one", "hush"]}},
        {"data": {"credentials": [{"value": "hush"}]}},
        {"data": {"a": {"b": {"c": {"d": {"secret": "hush"}}}}}},
        {"data": '{"token": "hush"}'},
        {"data": {"url": "https://ann:hush@example.org/?code=hush"}},
        {"data": {"header": "Bearer hush"}},
        {"kwargs": {"api_key": "hush"}},
        {"args": ["--token", "hush"]},
        {"args": ["--token", "hush", 1]},
    ],
)
def test_what_looks_like_a_secret_is_hidden(run_input):
    [preview] = previews(run_input)
    assert "hush" not in preview
    assert "***" in preview
