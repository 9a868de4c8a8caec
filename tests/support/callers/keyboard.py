"""A person who answers a command's questions."""

import io
import sys


class Keyboard(io.StringIO):
    def isatty(self):
        return True


def type_on_terminal(monkeypatch, keys):
    """Make the standard input and output a terminal, on which `keys` are typed."""
    monkeypatch.setattr(sys, "stdin", Keyboard(keys))
    monkeypatch.setattr(type(sys.stdout), "isatty", lambda _: True, raising=False)
