"""Each INSERT names its columns, so that it still works after the next release has added one."""

import ast
import re
from pathlib import Path

import pytest

SOURCE = Path(__file__).resolve().parents[2] / "src" / "everbell"
INSERT = re.compile(
    r"\b(?:INSERT(?:\s+OR\s+\w+)?|REPLACE)\s+INTO\s+(?P<table>[^\s(]+)(?:\s+AS\s+\w+)?"
    r"(?P<columns>\s*\((?!\s*(?:SELECT|VALUES|WITH)\b))?"
)


def tables_without_columns(sql):
    return [insert["table"] for insert in INSERT.finditer(sql) if not insert["columns"]]


def strings_of(node):
    """Yield the strings in Python code, with `{}` for each value of an f-string."""
    if isinstance(node, ast.JoinedStr):
        parts = (part.value if isinstance(part, ast.Constant) else "{}" for part in node.values)
        yield "".join(parts)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    else:
        for child in ast.iter_child_nodes(node):
            yield from strings_of(child)


def faults_in(code):
    strings = strings_of(ast.parse(code))
    return [table for string in strings for table in tables_without_columns(string)]


def test_each_insert_in_python_names_its_columns():
    faults = []
    for path in SOURCE.rglob("*.py"):
        code = path.read_text()
        if "INTO" in code:
            faults += [f"{path.relative_to(SOURCE)}: {table}" for table in faults_in(code)]

    assert faults == []


def test_no_further_postgres_function_inserts_without_columns():
    functions = (SOURCE / "stores/postgres/functions.sql").read_text()

    # These three have no list of columns yet. `%I` is a new partition.
    assert tables_without_columns(functions) == ["ended_runs", "%I", "partitions"]


@pytest.mark.parametrize(
    ("code", "tables"),
    [
        ("'INSERT INTO meta VALUES (1)'", ["meta"]),
        ("'INSERT OR IGNORE INTO meta AS old (SELECT 1)'", ["meta"]),
        ("f'REPLACE INTO {table} SELECT 1'", ["{}"]),
        ("f'INSERT INTO {table} AS old' ' (key) VALUES (1)'", []),
    ],
)
def test_missing_columns_are_found(code, tables):
    assert faults_in(code) == tables
