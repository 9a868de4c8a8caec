"""Instants as text."""

from everbell.shapes.times import iso_in


def test_a_local_time_after_the_last_year_is_shown_in_utc():
    assert iso_in(253_402_300_740_000_000, "Asia/Tokyo") == "9999-12-31T23:59:00+00:00"
