"""The files that people read describe the database that nodes use."""

import re
from typing import get_args, get_type_hints

import pytest

from everbell.domain.cluster.node import Node
from everbell.domain.run import Trigger
from everbell.domain.runs.states import FINAL, State
from support.servers.postgres_schema import (
    FILE,
    FUNCTIONS,
    USED_BY_TABLES,
    commented_tables,
    dump,
    functions_in,
    migrated,
    reached_from,
    read_comments,
    run_script,
)
from support.versions.releases import PREVIOUS, checkout


def named_by_python(release):
    """Return the functions of its schema that a release's stores name; None = this version."""
    stores = checkout(release) / "src/everbell/stores"
    source = "\n".join(file.read_text() for file in stores.rglob("*.py"))
    # 2.0 has its functions in schema.sql.
    sql = "\n".join(file.read_text() for file in stores.glob("postgres/*.sql"))
    functions = functions_in(sql)
    # Either the first argument of `arrays.call`, or a call in a query.
    called = re.findall(r"""(?:call\(\s*"|SELECT |FROM |[*}], )(\w+)["(]""", source)
    return functions.keys() & set(called)


def test_the_tables_and_functions_in_the_files_equal_a_migrated_database(postgres_server):
    expected = dump(postgres_server, migrated(postgres_server))
    loaded = postgres_server.new_database()
    functions = functions_in(FUNCTIONS.read_text())
    scripts = [
        "CREATE SCHEMA everbell; SET search_path = everbell;",
        *(functions[name] for name in USED_BY_TABLES),
        FILE.read_text(),
        FUNCTIONS.read_text(),
    ]

    run_script(postgres_server, loaded, "\n".join(scripts))

    assert "CREATE TABLE runs" in expected
    assert dump(postgres_server, loaded) == expected, "run `make schema`"


def test_each_table_in_the_file_has_its_current_comments():
    text = FILE.read_text()
    tables = text[text.index("CREATE TABLE") :]
    without_comments = re.sub(r"(?m)^ *--.*\n|  -- .*", "", tables)

    expected = commented_tables(without_comments, read_comments())

    assert [table for table in expected if table not in text] == [], "run `make schema`"


@pytest.mark.parametrize(
    ("comments", "error"),
    [
        ({}, "needs a comment .*jobs"),
        ({"jobs": {"id": "unique"}}, "needs a comment .*jobs"),
        ({"jobs": {"TABLE": "Jobs.", "name": "unique"}}, "jobs lacks.*name"),
        ({"jobs": {"TABLE": "Jobs."}, "tasks": {"TABLE": "Tasks."}}, "don't exist.*tasks"),
    ],
)
def test_comments_must_match_the_tables(comments, error):
    with pytest.raises(ValueError, match=error):
        commented_tables("CREATE TABLE jobs (\n    id bigint\n);", comments)


@pytest.mark.parametrize(
    ("table", "column", "values"),
    [
        ("runs", "state", get_args(State)),
        ("runs", "cause", get_args(Trigger)),
        ("ended_runs", "state", FINAL),
        ("nodes", "state", get_args(get_type_hints(Node)["state"])),
    ],
)
def test_the_comment_of_a_state_lists_its_values(table, column, values):
    words = re.findall(r"\w+", read_comments()[table][column])

    assert set(values) <= set(words)


def test_migrations_define_only_the_functions_that_an_index_a_trigger_or_a_conversion_needs():
    files = FILE.with_name("migrations").glob("*.sql")

    defined = [name for file in files for name in functions_in(file.read_text())]

    assert sorted(defined) == ["instr", "join_line", "outline"], "edit functions.sql instead"


@pytest.mark.requires("git-history")
def test_the_schema_has_exactly_the_functions_that_this_and_the_previous_release_reach():
    functions = functions_in(FUNCTIONS.read_text())
    entry_points = {*named_by_python(None), *USED_BY_TABLES, *named_by_python(PREVIOUS)}

    assert entry_points <= functions.keys()
    assert set(reached_from(entry_points, functions)) == functions.keys()
