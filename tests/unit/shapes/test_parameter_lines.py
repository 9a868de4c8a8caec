"""A run's parameters, as people read them."""

import pytest

from everbell.shapes.parameter_lines import parameter_lines

CALL = {
    "path": "shop.mail",
    "backend": "default",
    "enqueued_us": 1,
    "args": [7],
    "kwargs": {"a": 1},
}


@pytest.mark.parametrize(
    ("parameters", "lines"),
    [
        ({"args": [], "kwargs": {}, "env": []}, []),
        ({"args": ["--to", "Ann Lee", ""]}, ["arguments: --to 'Ann Lee' ''"]),
        ({"args": [7, "7", None]}, ['arguments: 7, "7", null']),
        ({"kwargs": {"full": True}, "env": ["A", "B"]}, ["full: true", "variables: A, B"]),
        ({"args": [CALL]}, ["task: shop.mail", "arguments: 7", "a: 1"]),
        ({"data": None}, ["data: null"]),
        ({"data": {"user": {"id": 7}, "tags": []}}, ["data.user.id: 7", "data.tags: []"]),
        ({"data": [{"é": "a\nb"}, 2]}, ['data[0].é: "a\\nb"', "data[1]: 2"]),
        ({"args": [{"user": 7}, 2]}, ["arguments[0].user: 7", "arguments[1]: 2"]),
        ({"data": [[[[[[1]]]]]]}, ["data[0][0][0][0]: [[1]]"]),
    ],
)
def test_lines(parameters, lines):
    assert parameter_lines(parameters) == lines


def test_a_long_name_is_not_repeated_for_each_of_its_members():
    data = {"x" * 10_000: {str(number): 0 for number in range(1000)}}
    assert len("".join(parameter_lines({"data": data}))) < 30_000
