"""A form has room for the longest script, but not for every body that the API accepts."""

from urllib.parse import urlencode

import pytest

from everbell.domain.errors import LimitError
from everbell.domain.form_text import MAX_FORM_BYTES, form_fields
from everbell.domain.jobs.action_rules import MAX_SCRIPT


def test_the_longest_script_fits_into_a_form():
    line = 'rsync -a "$HOME/café" backup.example.com:shop/\r\n'
    script = line * (MAX_SCRIPT // len(line))

    fields = form_fields(urlencode({"text": script}).encode(), 1)

    assert fields == [("text", script)]


def test_a_longer_form_is_refused():
    with pytest.raises(LimitError, match="the form is longer"):
        form_fields(b"text=" + b"a" * MAX_FORM_BYTES, 1)
