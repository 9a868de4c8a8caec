"""What runs use, compared with programs of a known size."""

import asyncio
import sys

import pytest

from everbell.domain.jobs.actions import CommandAction
from support.contracts.executor_contract import ListSink, assignment

MIB = 1 << 20
PYTHON = f"{sys.executable} -I -S -c"
HOLD = "import os, time; data = b'x' * (120 << 20)"
COMPUTE = f'{PYTHON} "import time\nwhile time.process_time() < .2: pass"'


async def run(command, text):
    work = assignment(CommandAction(argv=("sh", "-c", text)), timeout_s=600)
    return await command.run(work, asyncio.Event(), ListSink())


@pytest.mark.parametrize(
    ("text", "mib"),
    [
        (f'{PYTHON} "{HOLD}"', 125),
        (f'{PYTHON} "{HOLD}; WAIT" | {PYTHON} "{HOLD}; WAIT"', 250),
        (f'{PYTHON} "{HOLD}; os.fork(); os.fork(); WAIT"', 125),
    ],
    ids=["spike", "pipe", "forks"],
)
async def test_the_memory_of_the_whole_tree_counts_once(command, text, mib):
    for seconds in (1.5, 20):  # on a busy machine, samples are rarer
        outcome = await run(command, text.replace("WAIT", f"time.sleep({seconds})"))
        if outcome.memory_bytes > 0.85 * mib * MIB:
            break
    assert outcome.memory_bytes == pytest.approx(mib * MIB, rel=0.15)


async def test_the_cpu_time_of_children_and_orphans_counts_also_after_a_failure(command):
    outcome = await run(command, f"({COMPUTE} &) | cat; {COMPUTE}; exit 3")
    assert outcome.code == 3
    assert 390 < outcome.cpu_ms < 590


async def test_an_unknown_figure_is_absent(command):
    tiny = await run(command, "true")
    assert tiny.memory_bytes is None or 0 < tiny.memory_bytes < 5 * MIB  # not the launcher's
    work = assignment(CommandAction(argv=("true",), cwd="/no/such/folder"))
    unstarted = await command.run(work, asyncio.Event(), ListSink())
    assert unstarted.cpu_ms is None
    assert unstarted.memory_bytes is None
