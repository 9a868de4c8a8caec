"""Messages in Django's admin name its controls, and mark the commands that remain."""

import pytest

from everbell.django.advice import advised, with_code
from everbell.domain.messages import Do


@pytest.mark.parametrize(
    ("text", "worded"),
    [
        (
            t"is parked until `{Do('job resolve a')}`: why",
            "is parked until its failure is reset: why",
        ),
        (t"is disabled until `{Do('job enable a')}`", "is disabled until it is enabled"),
        (t"after the fix, `{Do('job resolve a')}`", "after the fix, “Reset failure”"),
        (t"see `{Do('why a')}`", "see ``manage.py everbell why a``"),
        (
            t"to continue: {Do('run retry 1-2')} && {Do('failed retry')}",
            "to continue: ``manage.py everbell run retry 1-2 && manage.py everbell failed retry``",
        ),
    ],
)
def test_a_command_is_replaced_only_if_a_control_does_the_same(text, worded):
    assert advised(text) == worded


def test_the_command_in_an_error_of_a_job_stays():
    error = "ValueError: is parked until `everbell job resolve a`"

    assert advised(error) == error


def test_names_and_commands_are_marked_and_all_text_is_escaped():
    assert with_code(advised(t"<i> `<b>`; to continue: {Do('why a')}")) == (
        '&lt;i&gt; <code class="everbell-name">&lt;b&gt;</code>; to continue: '
        '<code class="command">manage.py everbell why a</code>'
    )
