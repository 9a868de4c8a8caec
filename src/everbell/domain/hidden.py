"""Characters that must not reach a terminal or a page as they are."""

HIDDEN = "\\x7f-\\x9f\\u061c\\u200e\\u200f\\u202a-\\u202e\\u2066-\\u2069"
"""DEL, the C1 control characters, and characters that change the writing direction."""
