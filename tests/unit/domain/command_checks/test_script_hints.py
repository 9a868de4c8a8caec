import pytest

from everbell.compat.crontab.names import slug
from everbell.domain.attempts.cause import cause_in
from everbell.domain.command_checks.silence import silence_hint
from everbell.domain.jobs.actions import CommandAction, ContainerAction, HttpAction, ScriptAction


def in_container(text, **fields):
    return ContainerAction(container="shop", argv=("sh", "-c", text), **fields)


@pytest.mark.parametrize(
    ("action", "is_buffered"),
    [
        (in_container("/srv/venv/bin/python3.11 -m sync"), True),
        (in_container("cd /srv && ./sync.py 2>&1"), True),
        (in_container("python3 -u sync.py"), False),
        (in_container("./sync.py", env={"PYTHONUNBUFFERED": "1"}), False),
        (in_container("sleep 9"), False),
        (CommandAction(argv=("python3", "sync.py")), False),
        (CommandAction(argv=("sh", "-c", "./prepare && python3 sync.py")), True),
        (ScriptAction(text="#!/usr/bin/env python3\nprint(2 > 1)"), False),
        (HttpAction(url="http://example.com/a.py"), False),
    ],
)
def test_python_with_a_buffer_may_have_lost_its_buffer(action, is_buffered):
    assert ("PYTHONUNBUFFERED=1" in silence_hint(action, "timed_out")) == is_buffered
    assert not silence_hint(action, "succeeded")


@pytest.mark.parametrize(
    ("errors", "output", "cause"),
    [
        (
            "tar: Removing leading `/'",
            "ERROR: NAS is not mounted\nbye",
            "ERROR: NAS is not mounted",
        ),
        ("a.py:1: DeprecationWarning: not kept\n  f()", "login failed", "login failed"),
        ("cp: Permission denied", "backup failed", "cp: Permission denied"),
        ("Traceback (most recent call last):\nQuit: 3", "1 failed", "Quit: 3"),
        ("", "starting the full backup", ""),
        ("oops", "0 errors", "oops"),
    ],
)
def test_the_cause_may_be_on_standard_output(errors, output, cause):
    assert cause_in(errors.split("\n"), output.split("\n")) == cause


@pytest.mark.parametrize("lock", ["flock -n", "/usr/bin/flock -w 60", "timeout 1h flock"])
def test_a_wrapper_does_not_name_an_imported_job(lock):
    line = f"{lock} /var/lock/nightly.lock /usr/bin/nice -n 19 ionice -c3 /usr/local/bin/backup.sh"
    assert slug(line) == "backup.sh"
