"""Whole lives of jobs keep the promises. ``make sim-soak ARGS=--life`` plays many others."""

import pytest

from support.effort import deep_except
from support.life import __main__ as command
from support.life import fields, tables
from support.life.life import live
from support.life.plan import OPERATIONS, PACES, TOUR, draw

SEEDS = (1, 4, 6, 11, 12, 16)
RESTING_SEED = 6


def assert_promises_kept(seed, result):
    assert not result.violations[:5], f"make sim SEED={seed} ARGS=--life"


@pytest.mark.deep
def test_every_generator_succeeds_in_a_life_that_keeps_all_promises():
    result = live(draw(TOUR))

    assert_promises_kept(TOUR, result)

    kinds = {name.partition(".")[0] for name in result.used}
    assert {*OPERATIONS, *fields.FIELDS, *tables.OF_THE_WORLD} - result.used == set()
    assert fields.ACTIONS.keys() - kinds == set()


@pytest.mark.parametrize("seed", deep_except([4], among=SEEDS))
def test_all_promises_hold_in_random_lives(seed):
    result = live(draw(seed))

    assert_promises_kept(seed, result)


@pytest.mark.deep
def test_a_life_in_which_a_node_rests_keeps_all_promises():
    result = live(draw(RESTING_SEED))

    assert_promises_kept(RESTING_SEED, result)
    assert "rest" in result.used


def test_the_seeds_have_every_pace():
    assert {draw(seed).pace for seed in SEEDS} == set(PACES)


def replay_two_steps(capsys):
    assert command.main(["--seed", "3", "--only", "1,3"]) == 0
    return capsys.readouterr().out


def test_some_steps_of_a_seed_can_be_replayed(capsys):
    output = replay_two_steps(capsys)
    repeated_output = replay_two_steps(capsys)

    assert repeated_output == output
    assert "step 2:" not in output
    assert "step 3:" in output
    assert 'make sim SEED=3 ARGS="--life --only 1,3"' in output
