"""No variable of a comprehension has the name of a global that its function uses too.

Python 3.12 inlines comprehensions. Some of its versions then take the global for that variable, and
raise UnboundLocalError. Tests that run on Python 3.11 don't show that.
"""

import ast
from pathlib import Path

import pytest

SOURCE = Path(__file__).resolve().parents[2] / "src"
INLINED = (ast.ListComp, ast.SetComp, ast.DictComp)
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)


def variables_of(comprehension):
    parts = (part for loop in comprehension.generators for part in ast.walk(loop.target))
    return {part.id for part in parts if isinstance(part, ast.Name)}


def locals_of(node):
    names = set()
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.arg):
            names.add(child.arg)
        elif isinstance(child, ast.Name) and isinstance(child.ctx, ast.Store):
            names.add(child.id)
        elif not isinstance(child, (*FUNCTIONS, ast.comprehension)):
            names |= locals_of(child)
    return names


def outer_names(node):
    """Return the names that a node takes from the scopes around it."""
    if isinstance(node, ast.Name):
        return {node.id}
    names = set().union(*map(outer_names, ast.iter_child_nodes(node)))
    if isinstance(node, (*INLINED, ast.GeneratorExp)):
        return names - variables_of(node)
    return names - locals_of(node) if isinstance(node, FUNCTIONS) else names


def hidden_names(text):
    for function in ast.walk(ast.parse(text)):
        if isinstance(function, FUNCTIONS):
            inlined = (node for node in ast.walk(function) if isinstance(node, INLINED))
            if variables := set().union(*map(variables_of, inlined)):
                yield from ((function.lineno, name) for name in variables & outer_names(function))


def test_a_hidden_global_is_noticed():
    text = "def show(rows): return {hold.id for hold in rows}, [hold(row) for row in rows]"
    assert list(hidden_names(text)) == [(1, "hold")]


@pytest.mark.system
def test_no_comprehension_hides_a_name_that_its_function_uses():
    places = [
        f"{path.relative_to(SOURCE)}:{line}: {name}"
        for path in SOURCE.rglob("*.py")
        for line, name in hidden_names(path.read_text())
    ]
    assert not places, "\n".join(places)
