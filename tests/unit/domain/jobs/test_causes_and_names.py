import pytest

from everbell.compat.crontab.names import slug
from everbell.domain.attempts.cause import cause_in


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
