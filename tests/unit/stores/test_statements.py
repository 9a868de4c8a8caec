"""The forms of a t-string, judged by the rows that SQLite returns."""

from contextlib import closing

import apsw
import pytest

from everbell.stores.statements import for_postgres, for_sqlite, joined

HOSTILE = "'; DROP TABLE jobs; -- ?1 $1 {name}"


@pytest.fixture
def ids():
    """A function that returns the ids which a query finds among three jobs."""
    with closing(apsw.Connection(":memory:")) as database:
        database.execute("CREATE TABLE jobs (id, name, enabled)")
        database.execute("CREATE INDEX enabled_jobs ON jobs (id) WHERE enabled = 1")
        database.executemany("INSERT INTO jobs VALUES (?, ?, 1)", enumerate(["a", HOSTILE, "c"], 1))
        yield lambda query: [row[0] for row in database.execute(*for_sqlite(query))]


def test_a_text_stays_a_value_inside_a_nested_part(ids):
    has_name = t"name = {HOSTILE}"

    assert ids(t"SELECT id FROM jobs WHERE id > {0} AND {has_name}") == [2]


def test_joined_parts_keep_their_own_values(ids):
    parts = [t"id = {wanted}" for wanted in (1, 3)]

    assert ids(t"SELECT id FROM jobs WHERE {joined(' OR ', [*parts, 'false'])}") == [1, 3]


@pytest.mark.parametrize(
    ("wanted", "found"), [([], []), ([1, 3], [1, 3]), (range(2, 300_000), [2, 3])]
)
def test_a_list_of_any_length_works_with_a_partial_index(ids, wanted, found):
    query = t"SELECT id FROM jobs INDEXED BY enabled_jobs WHERE enabled = 1 AND id {wanted:in}"

    assert ids(query) == found


def test_a_repeated_value_is_one_parameter_on_postgres():
    now_us = 5

    assert for_postgres(t"SELECT {now_us}, {7}, {now_us}") == ("SELECT $1, $2, $1", [5, 7])


def test_an_unknown_form_is_refused():
    with pytest.raises(ValueError, match="unknown format 'd'"):
        for_sqlite(t"SELECT {1:d}")
