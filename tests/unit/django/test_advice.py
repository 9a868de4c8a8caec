"""Messages in Django's admin name its controls, and mark the commands that remain."""

import pytest

from everbell.django.advice import advised, explained, with_code


@pytest.mark.parametrize(
    ("text", "worded"),
    [
        (
            "is parked until `everbell job resolve a`: why",
            "is parked until its failure is reset: why",
        ),
        ("is disabled until `everbell job enable a`", "is disabled until it is enabled"),
        ("after the fix, `everbell job resolve a`", "after the fix, “Reset failure”"),
        ("see `everbell why a`", "see `manage.py everbell why a`"),
        (
            "to continue: everbell run retry 1-2 && everbell failed retry",
            "to continue: manage.py everbell run retry 1-2 && manage.py everbell failed retry",
        ),
    ],
)
def test_a_command_is_replaced_only_if_a_control_does_the_same(text, worded):
    assert advised(text) == worded


def test_an_explanation_keeps_the_command_in_an_error_of_a_job():
    error = "ValueError: try `everbell job resolve a`"

    assert explained(error) == error


def test_names_and_commands_are_marked_and_all_text_is_escaped():
    assert with_code("<i> `<b>`; to continue: manage.py everbell why a") == (
        '&lt;i&gt; <code class="everbell-name">&lt;b&gt;</code>; to continue: '
        '<code class="command">manage.py everbell why a</code>'
    )
