"""Whole lives of jobs keep the promises. ``make sim-soak ARGS=--life`` plays many others."""

import pytest

from support.life import __main__ as command
from support.life import fields, tables
from support.life.life import live
from support.life.plan import OPERATIONS, PACES, TOUR, draw

SEEDS = (1, 4, 6, 11)


def assert_promises_kept(seed, result):
    assert not result.violations[:5], f"make sim SEED={seed} ARGS=--life"


def test_every_generator_succeeds_in_a_life_that_keeps_all_promises():
    result = live(draw(TOUR))
    assert_promises_kept(TOUR, result)
    kinds = {name.partition(".")[0] for name in result.used}
    assert {*OPERATIONS, *fields.FIELDS, *tables.OF_THE_WORLD, "rest"} - result.used == set()
    assert fields.ACTIONS.keys() - kinds == set()


@pytest.mark.parametrize("seed", SEEDS)
def test_all_promises_hold_in_random_lives(seed):
    assert_promises_kept(seed, live(draw(seed)))


def test_the_seeds_have_every_pace():
    assert {draw(seed).pace for seed in SEEDS} == set(PACES)


def test_some_steps_of_a_seed_can_be_replayed(capsys):
    stories = []
    for _ in range(2):
        assert command.main(["--seed", "3", "--only", "1,3"]) == 0
        stories.append(capsys.readouterr().out)
    assert stories[0] == stories[1]
    assert ["step 2:" in stories[0], "step 3:" in stories[0]] == [False, True]
    assert 'make sim SEED=3 ARGS="--life --only 1,3"' in stories[0]
