"""The targets of `make fuzz` still call our parsers as they are today."""

import re
import runpy
from pathlib import Path

import pytest

SCRIPT = Path(__file__).resolve().parents[2] / "scripts" / "fuzz_parsers.py"
TARGETS = runpy.run_path(str(SCRIPT))["TARGETS"]


@pytest.mark.parametrize("name", TARGETS)
def test_a_target_reads_its_seeds_and_their_first_halves(name):
    """A target raises an exception for each failure, so that the fuzzer notices it."""
    target = TARGETS[name]
    assert target.seeds
    for seed in target.seeds:
        target.read(seed.encode())
        target.read(seed.encode()[: len(seed) // 2])


@pytest.mark.parametrize("name", TARGETS)
def test_no_number_is_too_long_for_a_parser(name):
    """`int` raises ValueError above 4,300 digits, which is more than the fuzzer's inputs have."""
    target = TARGETS[name]
    for seed in target.seeds:
        for number in re.finditer(r"\d+", seed):
            padded = seed[: number.start()] + "0" * 5000 + seed[number.start() :]
            target.read(padded.encode())
