"""What `everbell doctor` says about a pooler in front of PostgreSQL."""

import pytest

from support.callers.cli import everbell
from support.servers.pgbouncer import pgbouncer


def doctor(directory, url):
    """Return the report on one line."""
    done = everbell(directory, {"EVERBELL_DATABASE_URL": url}, "doctor")
    return " ".join(done.stdout.split())


@pytest.mark.requires("pgbouncer")
@pytest.mark.parametrize(
    ("mode", "finding"),
    [
        ("session", "a dead node's runs move only after its lease of 30 s"),
        ("transaction", "a dead node's runs move only after its lease of 30 s"),
        ("statement", "a pooler in statement mode, but Everbell needs transactions"),
    ],
)
def test_doctor_names_the_effect_of_a_pooler(postgres_server, tmp_path, mode, finding):
    database = postgres_server.migrated_database()

    with pgbouncer(postgres_server, f"pool_mode = {mode}", database=database) as url:
        report = doctor(tmp_path, url)

    assert finding in report


def test_doctor_names_no_pooler_for_a_direct_address(postgres_server, tmp_path):
    database = postgres_server.migrated_database()

    report = doctor(tmp_path, postgres_server.url(database))

    assert f"127.0.0.1:{postgres_server.port}/{database}" in report
    assert " pooler " not in report
