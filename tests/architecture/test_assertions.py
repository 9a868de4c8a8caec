"""An assertion checks one fact, so that a failure says which fact is wrong."""

import ast
from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parents[1]


def compares_a_tuple(node):
    """Whether this is a comparison with a tuple literal on the left of == or !=."""
    if not isinstance(node, ast.Compare):
        return False
    left_sides = [node.left, *node.comparators[:-1]]
    return any(
        isinstance(left, ast.Tuple) and isinstance(operator, ast.Eq | ast.NotEq)
        for left, operator in zip(left_sides, node.ops, strict=True)
    )


def packed_lines(source):
    """Return the numbers of the lines on which a packed assertion begins."""
    return [
        node.lineno
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Assert) and compares_a_tuple(node.test)
    ]


@pytest.mark.parametrize(
    "assertion",
    [
        "assert (run.state, run.attempt) == ('failed', 2)",
        "assert (run.state, run.attempt) != before, 'nothing changed'",
        "assert wanted == (run.state, run.attempt) == before",
    ],
)
def test_a_packed_assertion_is_noticed(assertion):
    assert packed_lines(assertion) == [1]


def test_a_value_may_be_expected_to_be_a_tuple():
    assert packed_lines("assert action.argv == ('echo', 'hello')") == []


@pytest.mark.system
def test_no_assertion_packs_several_facts_into_a_tuple():
    places = [
        f"{path.relative_to(TESTS)}:{line}"
        for path in sorted(TESTS.rglob("*.py"))
        for line in packed_lines(path.read_text(encoding="utf-8"))
    ]

    assert places == [], "give each fact its own assertion"
