"""An undo takes back one change, and keeps later ones."""

from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.changes import undone
from everbell.domain.jobs.definition import Definition


def job(data=None, **env):
    return Definition(name="a", action=CommandAction(argv=("true",), env=env), data=data)


def test_an_undo_keeps_later_changes_of_other_variables():
    before = job(LEVEL="1", TOKEN="old", REMOVED="x")
    after = job(LEVEL="2", TOKEN="old", ADDED="x")
    now = job(LEVEL="2", TOKEN="new", ADDED="x", LATER="x")
    assert undone(now, before, after) == job(LEVEL="1", TOKEN="new", REMOVED="x", LATER="x")


def test_data_is_undone_as_one_value():
    assert undone(job({"a": 2, "b": 1}), job({"a": 1}), job({"a": 2})) == job({"a": 1})
