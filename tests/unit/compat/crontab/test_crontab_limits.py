"""The work and the memory for a crontab grow only with its length, and limits end them early.

`Names` hands out the names of jobs. The repeated command `a` gets `a`, `a-2`, `a-3` and so on.
"""

from itertools import count, pairwise
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from everbell.compat.crontab import Names, Source, parse_crontab
from everbell.compat.crontab.model import Limits, TooLargeError, TooManyJobsError

SOURCE = Source(name="crontab")
JOB_LINE = "@daily a"
VARIABLE_LINES = st.tuples(st.sampled_from("ABC"), st.text("xy", max_size=3)).map("=".join)


@given(st.lists(VARIABLE_LINES | st.just(JOB_LINE)))
def test_a_job_has_the_variables_above_it_and_shares_them_with_its_neighbor(lines):
    text = "".join(f"{line}\n" for line in lines)

    entries = parse_crontab(text, SOURCE).entries

    assert len(entries) == lines.count(JOB_LINE)
    for entry in entries:
        variables_above = dict(line.split("=") for line in lines[: entry.line] if line != JOB_LINE)
        assert entry.env == variables_above

    # To save memory, jobs on consecutive lines have the same object, not copies.
    for upper, lower in pairwise(entries):
        if lower.line == upper.line + 1:
            assert lower.env is upper.env


@given(st.lists(st.sampled_from(["a", "a-2", "a-3", "a-2-2", "b"])))
def test_a_repeated_command_gets_the_lowest_free_number(commands):
    names = Names()
    used = set()

    for command in commands:
        candidates = (command if number == 1 else f"{command}-{number}" for number in count(1))
        first_free = next(name for name in candidates if name not in used)
        used.add(first_free)

        assert names.take("", command) == first_free


def test_naming_equal_lines_tries_one_to_three_names_for_each():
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
    [
        pytest.param(Limits(jobs=3, size=10**6), TooManyJobsError, id="three jobs by number"),
        pytest.param(Limits(jobs=99, size=3500), TooLargeError, id="three jobs by size"),
    ],
)
def test_parsing_stops_at_the_first_job_beyond_a_limit(limits, error):
    # The size of each of the 50 jobs includes this variable, so it is just over 1,000.
    text = f"A={'x' * 1000}\n" + "@daily a\n" * 50
    names = Names()
    names.take = Mock(wraps=names.take)

    with pytest.raises(error):
        parse_crontab(text, Source(name="crontab", limits=limits), names)

    assert names.take.call_count == 3, "only the jobs within the limit get a name"
    next_free_name = names.take("", "a")
    assert next_free_name == "a-4"


@pytest.mark.parametrize("zeros", [0, 6, 5000])
@pytest.mark.parametrize(
    ("minutes", "jitter_s", "errors"),
    [
        (0, 0, []),
        (5, 300, []),
        (1440, 86_400, []),  # one day is the maximum
        (1441, 0, ["bad_delay"]),
        (9999, 0, ["bad_delay"]),
        (10**7, 0, ["bad_delay"]),
    ],
)
def test_leading_zeros_do_not_change_a_delay(zeros, minutes, jitter_s, errors):
    crontab = parse_crontab(f"RANDOM_DELAY={'0' * zeros}{minutes}\n@daily a\n", SOURCE)

    error_codes = [error.code for error in crontab.errors]
    assert error_codes == errors
    assert crontab.entries[0].jitter_s == jitter_s
