"""No poll grows with the data: a hundred times as much costs at most twice as much."""

import asyncio

import psycopg
import pytest

from support.costs.idle_costs import Amounts, copy_to_postgres, observe, rows_read

pytestmark = pytest.mark.slow

SMALL = Amounts()
LARGE = Amounts(*(100 * amount for amount in SMALL))
MANY_JOBS = Amounts(idle_jobs=10_000)


def assert_at_most_twice(small, large):
    """Compare the costs of each activity, and name the verbs of the store that grew."""
    for activity, before in small.items():
        after = large[activity]
        assert before.total() > 0
        assert after.total() <= 2 * before.total(), (activity, (after - before).most_common(3))


def assert_no_growth(measure):
    """``measure`` gets a file name and amounts, and returns the costs of each activity."""
    small = measure("small.db", SMALL)
    assert_at_most_twice(small, measure("large.db", LARGE))

    del small["job list"]  # it counts the jobs
    assert_at_most_twice(small, measure("jobs.db", MANY_JOBS))


@pytest.mark.system
def test_on_sqlite(tmp_path):
    def steps(name, amounts):
        return {key: activity.steps for key, activity in observe(tmp_path / name, amounts).items()}

    assert_no_growth(steps)


def test_a_poll_reads_only_the_index_of_overdue_held_runs(tmp_path):
    count, polls = 3000, 60
    steps = observe(tmp_path / "held.db", Amounts(overdue_held_runs=count))["an idle minute"].steps
    assert steps.total() < 25 * count * polls, steps.most_common(3)
    assert not steps["take_queued"]


def test_on_postgresql(tmp_path, postgres_server):
    def rows(name, amounts):
        activities = observe(tmp_path / name, amounts)
        url = postgres_server.url(postgres_server.new_database())
        asyncio.run(copy_to_postgres(tmp_path / name, url))
        with psycopg.connect(url, autocommit=True) as connection:
            connection.execute("VACUUM ANALYZE")  # otherwise, autovacuum could change the plans
            # As in tables that are in use, so that index-only scans have no advantage.
            connection.execute("UPDATE pg_class SET relallvisible = 0")
        return {key: asyncio.run(rows_read(url, each.calls)) for key, each in activities.items()}

    assert_no_growth(rows)
