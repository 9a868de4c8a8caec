"""Numbers with their units."""

from everbell.domain.amounts import size, span


def test_an_amount_that_rounds_up_gets_the_next_unit():
    assert [span(0.9994), span(0.9996)] == ["999 ms", "1 s"]
    assert [size(999), size(999_940), size(999_999)] == ["999 bytes", "999.9 KB", "1.0 MB"]
