"""The schedules of each release keep their times, and the version gate knows all others."""

import json
import random
import subprocess
import sys

import pytest

from everbell.domain.schedule.ordinals import as_stored
from everbell.domain.schedule.parse import added_syntax
from support.effort import EFFORT, deep_except
from support.schedules import schedule_grammar, schedule_times
from support.schedules.schedule_texts import random_text
from support.versions.releases import RELEASES, ROOT, environment

pytestmark = pytest.mark.e2e

VERSION_1_7 = next(release for release in RELEASES if release.format == 8)


def test_a_text_keeps_its_times_or_is_reported_as_added_syntax():
    chance = random.Random(0)
    texts = sorted({random_text(chance) for _ in range(24_000 * EFFORT)})
    command = [sys.executable, "-P", schedule_times.__file__]

    output = subprocess.check_output(
        command, input=json.dumps(texts), env=environment(VERSION_1_7), text=True
    )

    old_slots = json.loads(output)
    for text, old in zip(texts, old_slots, strict=True):
        new = schedule_times.slots_of(text)
        assert old is None or new == old, text
        assert new is None or bool(added_syntax(text)) == (old is None), text
    assert sum(map(bool, old_slots)) > 2000
    assert len({syntax for text in texts for syntax in added_syntax(text)}) >= 4


GRAMMARS = [(release,) for release in RELEASES]


# Each grammar has the words of the earlier ones, so the last two find the most.
@pytest.mark.parametrize("release", deep_except(GRAMMARS[-2:], among=GRAMMARS), ids=str)
def test_texts_from_the_words_of_a_release_keep_their_times(release):
    command = [sys.executable, "-m", schedule_grammar.__name__, str(2 * EFFORT)]
    tests = ROOT / "tests"

    old_slots = json.loads(subprocess.check_output(command, cwd=tests, env=environment(release)))

    for text, old in old_slots.items():
        # Before format 6, `first and last weekday` was stored as typed, and meant the first day.
        read = as_stored(text) if release.format < 6 else text
        assert schedule_times.slots_of(read) == old, text
    assert len(old_slots) > 300
