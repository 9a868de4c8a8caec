"""Random clusters with faults keep all promises, and a seed repeats its history exactly."""

import pytest

from support.effort import EFFORT
from support.sim.__main__ import main
from support.sim.scenario import draw, simulate

FOUND_BUGS = (pytest.param(45, marks=pytest.mark.basic), 52, 55)
"""`make sim-soak` runs thousands of others, and for longer."""
DEEP_SEEDS = (
    48, 175, 191, 365, 501, 633, 2070, 2388, 2867, 2916, 4091, 4100, 5378, 6135, 70387, 71059,
    76335, 77551,
)  # fmt: skip
"""These found bugs too; `make test-deep` runs them."""


@pytest.mark.parametrize(
    "seed",
    [*FOUND_BUGS, *(pytest.param(seed, marks=pytest.mark.deep) for seed in DEEP_SEEDS)],
)
def test_all_promises_hold_in_simulated_clusters(seed):
    broken = simulate(draw(seed, minutes=1.5, agents=0, needs=False)).violations

    assert not broken, f"make sim SEED={seed} ARGS='--minutes 1.5 --agents 0 --no-needs'"


@pytest.mark.deep
def test_a_slot_that_ran_before_its_jobs_creation_moved_back_is_no_phantom():
    broken = simulate(draw(7180)).violations

    assert not broken, "make sim SEED=7180"


def history_digest(seed):
    result = simulate(draw(seed, minutes=0.25 * EFFORT))
    return result.history.digest()


@pytest.fixture(scope="module")
def digest_of_seed_5():
    return history_digest(5)


def test_a_seed_repeats_its_history(digest_of_seed_5):
    assert history_digest(5) == digest_of_seed_5


def test_another_seed_is_another_history(digest_of_seed_5):
    assert history_digest(6) != digest_of_seed_5


def test_the_command_prints_the_verdict_and_how_to_repeat_it(capsys):
    exit_code = main(["--seed", "7", "--minutes", "0.2"])

    assert exit_code == 0
    shown = capsys.readouterr().out
    assert "all promises kept" in shown
    assert "make sim SEED=7" in shown


def test_the_command_sums_up_a_range_of_seeds(capsys):
    exit_code = main(["--seeds", "1-2", "--minutes", "0.2"])

    assert exit_code == 0
    assert "2 seeds, 0 with violations" in capsys.readouterr().out
