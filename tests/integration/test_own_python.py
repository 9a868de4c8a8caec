"""A node notices that its Python was replaced or deleted, without blocking its event loop."""

import subprocess
import sys
import threading

import pytest

from everbell.bootstrap.watches import own_python
from everbell.bootstrap.watches.own_python import CHECK_S, OwnPython

WORKING = f'#!/bin/sh\nexec "{sys.executable}" "$@"\n'
WITHOUT_PACKAGES = f'#!/bin/sh\nexec "{sys.executable}" -I -S "$@"\n'


@pytest.fixture
def link(tmp_path, monkeypatch):
    """The link of a virtual environment to the system's Python."""
    path = tmp_path / "python3"
    point(path, "first", WORKING)
    monkeypatch.setattr(own_python, "python_program", lambda: str(path))
    return path


def point(link, name, script):
    target = link.with_name(name)
    target.write_text(script)
    target.chmod(0o755)
    link.unlink(missing_ok=True)
    link.symlink_to(target)


def details(python):
    python.check()
    return [problem.detail for problem in python.problems()]


def test_a_broken_python_is_a_problem_until_it_works_again(link):
    python = OwnPython("db1", lambda: 0.0)
    point(link, "upgraded", WITHOUT_PACKAGES)
    assert "No module named" in details(python)[0]
    link.unlink()
    assert details(python)[0].startswith(f"{link}: no such file or directory")
    point(link, "fixed", WORKING)
    assert details(python) == []


def test_an_unchanged_installation_starts_no_process(link, monkeypatch):
    python = OwnPython("db1", lambda: 0.0)
    point(link, "patched", WORKING)
    assert details(python) == []
    monkeypatch.delattr(subprocess, "run")
    assert details(python) == []


@pytest.mark.usefixtures("link")
def test_a_check_that_hangs_blocks_no_caller_and_is_not_repeated():
    now_s, started, released = [0.0], threading.Semaphore(0), threading.Event()
    python = OwnPython("db1", lambda: now_s[0])
    python.check = lambda: (started.release(), released.wait(10))
    for _ in range(3):
        now_s[0] += CHECK_S
        assert python.problems() == []
    assert started.acquire(timeout=10)
    assert not started.acquire(blocking=False)
    released.set()


def test_a_module_of_the_application_raises_no_alarm(link, monkeypatch, tmp_path):
    (tmp_path / "enum.py").touch()
    monkeypatch.setattr(sys, "path", [*sys.path, str(tmp_path)])
    assert OwnPython("n1", lambda: 0.0)._start_error() == ""


def test_a_python_without_a_program_is_not_checked(monkeypatch):
    monkeypatch.setattr("everbell.bootstrap.watches.own_python.python_program", lambda: None)
    python = OwnPython("n1", lambda: 0.0)
    python.check()
    assert python.problems() == []
