"""Schedules from run time that another release, or other code, has stored."""

import pytest

from everbell import Everbell
from everbell.domain.errors import ConflictError
from support.databases import aged
from support.eventually import eventually


@pytest.fixture
async def unreadable(tmp_path, monkeypatch):
    """Schedules of which the one with the key 1 has a field of a later release."""
    monkeypatch.chdir(tmp_path)
    app = Everbell("shop", database="sqlite:///shop.db")
    schedules = app.add(print, name="charge").schedules
    async with app.running():
        await schedules.set(1, "@yearly")
        with aged.connect(tmp_path / "shop.db") as db:
            newer = "json_set(definition, '$.priority', 7)"
            db.execute(f"UPDATE definitions SET definition = {newer} WHERE job_id = 2")
        yield schedules


@pytest.mark.parametrize("keep", [False, True])
async def test_an_unreadable_schedule_is_removed(unreadable, keep):
    assert await unreadable.remove(1, keep=keep)

    assert await unreadable.get(1) is None


@pytest.mark.parametrize("method", ["get", "pause", "resume"])
async def test_an_unreadable_schedule_is_not_reported_as_missing(unreadable, method):
    with pytest.raises(ConflictError, match="can't be read"):
        await getattr(unreadable, method)(1)


@pytest.mark.parametrize(
    ("changed", "problem"),
    [(lambda user_id: None, "argument 'user'"), (lambda user, plan: None, "no value for plan")],
)
async def test_a_start_warns_once_of_changed_parameters(program, caplog, changed, problem):
    old = program()
    parents = [old.add(lambda user: None, name=name) for name in ("fits", "charge")]
    async with old.running():
        for parent in parents:
            for user in range(3):
                await parent.schedules.set(user, "@yearly", user=user)
    new = program()
    new.add(lambda user, context, plan="": None, name="fits")
    new.add(changed, name="charge")

    async def warnings():
        return [message for message in caplog.messages if "its parameters" in message]

    async with new.running():
        [warning] = await eventually(warnings, within_s=30, poll_s=0.05)

    assert "job charge has 3 schedules" in warning
    assert problem in warning
