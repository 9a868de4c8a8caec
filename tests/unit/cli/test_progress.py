"""Long commands show their progress, but only on a terminal."""

import io
import json
import sys
import threading

import pytest

from everbell.cli import progress as module
from everbell.cli.progress import CLEAR, progress


class Terminal(io.StringIO):
    def __init__(self):
        super().__init__()
        self.has_count = threading.Event()

    def isatty(self):
        return True

    def write(self, text):
        if "4 jobs" in text:
            self.has_count.set()
        return super().write(text)


def test_the_line_shows_the_count_and_is_removed_even_after_an_error(monkeypatch):
    monkeypatch.setattr(module, "AFTER_S", 0)
    monkeypatch.setattr(module, "EVERY_S", 0.001)
    monkeypatch.setattr(sys, "stderr", terminal := Terminal())
    with pytest.raises(KeyError), progress("exporting") as report:
        report("4 jobs")
        assert terminal.has_count.wait(60)
        raise KeyError
    assert f"{CLEAR}exporting: 4 jobs (" in terminal.getvalue()
    assert terminal.getvalue().endswith(CLEAR)


def test_a_quick_command_shows_nothing(monkeypatch):
    monkeypatch.setattr(module, "AFTER_S", 600)
    monkeypatch.setattr(sys, "stderr", terminal := Terminal())
    with progress("exporting"):
        pass
    assert terminal.getvalue() == ""


def test_a_pipe_gets_nothing(cli, monkeypatch):
    monkeypatch.setattr(module, "AFTER_S", 0)
    assert cli("job", "create", "a", "--", "true") == 0
    assert cli("compact", "--json") == 0
    assert json.loads(cli.out)["data"]["bytes"] > 0
    assert cli.err == ""
    assert cli("export") == 0
    assert cli.err == "exported 1 job\n"
