"""A report's order `slower` puts the jobs first that really got slower."""

from everbell.domain.ledger.sums import ORDERS, RunSums, slower_percent


def runs(count, mean_ms):
    return RunSums(runs=count, timed=count, duration_us=count * mean_ms * 1000)


def test_a_few_milliseconds_rank_below_a_real_slowdown():
    slower = ORDERS["slower"]

    assert slower(runs(30, 57), runs(30, 30)) < slower(runs(30, 90_000), runs(30, 60_000))


def test_a_few_stray_runs_are_no_basis_for_a_comparison():
    assert slower_percent(runs(30, 980), runs(5, 1000)) is None


def test_a_weekly_job_is_compared_by_its_single_runs():
    assert slower_percent(runs(1, 5000), runs(1, 2000)) == 150
