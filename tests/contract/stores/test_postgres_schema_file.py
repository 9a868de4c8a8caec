"""The file that people read describes the database that nodes use."""

from support.postgres_schema import FILE, dump, migrated


def test_the_schema_file_equals_a_migrated_database(postgres_server):
    loaded = postgres_server.new_database()
    postgres_server.sql(FILE.read_text(), loaded)
    expected = dump(postgres_server, migrated(postgres_server))
    assert "CREATE TABLE runs" in expected
    assert dump(postgres_server, loaded) == expected, "run `make schema`"
