"""Cron fields of schedulers where both day fields must match."""

import pytest

from everbell.compat.both_days import expand, plain_field, weekday_field


@pytest.mark.parametrize(
    ("text", "values"),
    [
        ("*", list(range(7))),
        ("*/2", [0, 2, 4, 6]),
        ("mon-wed,saturday", [1, 2, 3, 6]),
        ("fri-mon", [0, 1, 5, 6]),
        ("5-1/2", [0, 5]),
    ],
)
def test_fields_are_expanded_even_if_a_range_wraps_around(text, values):
    assert expand(text, 0, 6) == values


def test_only_ranges_that_wrap_around_are_written_in_another_way():
    assert plain_field("8-18/2, 20", 0, 23) == "8-18/2,20"
    assert plain_field("22-1", 0, 23) == "0,1,22,23"
    with pytest.raises(ValueError, match="noon"):
        plain_field("noon", 0, 23)


def test_a_restricted_day_and_weekday_must_both_match():
    assert weekday_field("13", range(7)) == ("*", [])
    assert weekday_field("*", {5}) == ("fri", [])
    assert weekday_field("13", {5}) == ("*", ["sun,mon,tue,wed,thu,sat"])
