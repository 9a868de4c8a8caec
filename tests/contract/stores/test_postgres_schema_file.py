"""The file that people read describes the database that nodes use."""

import re
import subprocess
from typing import get_args, get_type_hints

import pytest

from everbell.domain.cluster.node import Node
from everbell.domain.run import Trigger
from everbell.domain.runs.states import FINAL, State
from support.servers.postgres_schema import (
    FILE,
    OPERATIONS,
    USED_BY_TABLES,
    commented_tables,
    dump,
    functions_in,
    migrated,
    reached_from,
    read_comments,
)
from support.servers.postgres_server import programs
from support.versions.releases import PREVIOUS, checkout


def named_by_python(release):
    """Return the functions of its schema that a release's stores name; None = this version."""
    stores = checkout(release) / "src/everbell/stores"
    source = "\n".join(file.read_text() for file in stores.rglob("*.py"))
    functions = functions_in((stores / "postgres/schema.sql").read_text())
    # Either the first argument of `arrays.call`, or a call in a query.
    called = re.findall(r"""(?:call\(\s*"|SELECT |FROM |[*}], )(\w+)["(]""", source)
    return functions.keys() & set(called)


def test_the_schema_file_equals_a_migrated_database(postgres_server):
    expected = dump(postgres_server, migrated(postgres_server))
    loaded = postgres_server.new_database()

    psql = [programs() / "psql", "-Xq", "--set=ON_ERROR_STOP=1", f"--file={FILE}"]
    subprocess.run([*psql, postgres_server.url(loaded)], check=True)

    assert "CREATE TABLE runs" in expected
    assert dump(postgres_server, loaded) == expected, "run `make schema`"


def test_each_table_in_the_file_has_its_current_comments():
    section = FILE.read_text().partition("\n-- 2. Operations")[0]
    tables = section[section.index("CREATE TABLE") :]
    without_comments = re.sub(r"(?m)^ *--.*\n|  -- .*", "", tables)

    expected = commented_tables(without_comments, read_comments())

    assert [table for table in expected if table not in section] == [], "run `make schema`"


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


def test_this_version_calls_exactly_the_listed_operations():
    assert named_by_python(None) == set(OPERATIONS)


@pytest.mark.requires("git-history")
def test_the_schema_has_exactly_the_functions_that_this_and_the_previous_release_reach():
    functions = functions_in(FILE.read_text())
    entry_points = {*OPERATIONS, *USED_BY_TABLES, *named_by_python(PREVIOUS)}

    assert entry_points <= functions.keys()
    assert set(reached_from(entry_points, functions)) == functions.keys()
