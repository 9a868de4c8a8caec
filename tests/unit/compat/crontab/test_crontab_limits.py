"""The work and the memory for a crontab grow only with its length, and limits end them early."""

from itertools import count

import pytest
from hypothesis import given
from hypothesis import strategies as st

from everbell.compat.crontab import Names, Source, parse_crontab
from everbell.compat.crontab.model import Limits, TooLargeError, TooManyJobsError

SOURCE = Source(name="crontab")
VARIABLES = st.tuples(st.sampled_from("ABC"), st.text("xy", max_size=3))


@given(st.lists(VARIABLES | st.none()))
def test_a_job_has_the_variables_above_it_and_shares_them_with_its_neighbor(lines):
    """A line that is None runs a command."""
    text = "".join("@daily a\n" if line is None else "=".join(line) + "\n" for line in lines)
    entries = {entry.line: entry for entry in parse_crontab(text, SOURCE).entries}
    assert len(entries) == lines.count(None)
    for number, entry in entries.items():
        assert entry.env == dict(filter(None, lines[:number]))
        assert entry.env is entries.get(number - 1, entry).env


@given(st.lists(st.sampled_from(["a", "a-2", "a-3", "a-2-2", "b"])))
def test_a_repeated_command_gets_the_lowest_free_number(commands):
    names = Names()
    used = set()
    for command in commands:
        numbered = (command if number == 1 else f"{command}-{number}" for number in count(1))
        expected = next(name for name in numbered if name not in used)
        used.add(expected)
        assert names.take("", command) == expected


def test_naming_equal_lines_tries_a_few_names_for_each():
    class CountingSet(set):
        lookups = 0

        def __contains__(self, name):
            self.lookups += 1
            return super().__contains__(name)

    names = Names()
    names._used = CountingSet()
    for _ in range(1000):
        names.take("", "a")
    assert 1000 <= names._used.lookups <= 3000


@pytest.mark.parametrize(
    ("limits", "error"),
    [(Limits(jobs=3, size=10**6), TooManyJobsError), (Limits(jobs=99, size=3500), TooLargeError)],
)
def test_no_job_beyond_a_limit_is_named(limits, error):
    names = Names()
    text = f"A={'x' * 1000}\n" + "@daily a\n" * 50
    with pytest.raises(error):
        parse_crontab(text, Source(name="crontab", limits=limits), names)
    assert names.take("", "a") == "a-4"


@pytest.mark.parametrize("zeros", [0, 6, 5000])
@pytest.mark.parametrize("minutes", [0, 5, 1440, 1441, 9999, 10**7])
def test_leading_zeros_do_not_change_a_delay(zeros, minutes):
    crontab = parse_crontab(f"RANDOM_DELAY={'0' * zeros}{minutes}\n@daily a\n", SOURCE)
    is_valid = minutes <= 1440
    assert [error.code for error in crontab.errors] == ([] if is_valid else ["bad_delay"])
    assert crontab.entries[0].jitter_s == (minutes * 60 if is_valid else 0)
