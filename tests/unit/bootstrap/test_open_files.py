import resource

import pytest

from everbell.bootstrap import running
from everbell.config.schema import Settings

NEEDED = Settings().open_files


@pytest.fixture
def limits(monkeypatch):
    """Stand for the limits of the process: soft and hard."""
    now = [0, 0]
    monkeypatch.setattr(resource, "getrlimit", lambda _: tuple(now))
    monkeypatch.setattr(resource, "setrlimit", lambda _, pair: now.__setitem__(slice(2), pair))
    return now


def test_the_soft_limit_is_raised_to_what_the_settings_need(limits):
    limits[:] = 1024, 1_000_000
    assert running.fit_descriptors(Settings()) == Settings()
    assert NEEDED < limits[0] < 10_000
    assert limits[1] == 1_000_000


def test_a_low_hard_limit_leaves_room_for_commands_and_the_api(limits, caplog):
    limits[:] = 100, 400
    settings = running.fit_descriptors(Settings())
    assert limits == [400, 400]
    assert settings.callbacks.max_connections == 100
    assert "only 100 simultaneous callbacks instead of 1000" in caplog.text


@pytest.mark.parametrize("given", [(resource.RLIM_INFINITY,) * 2, (99_999, 99_999)])
def test_a_sufficient_limit_stays(limits, given):
    limits[:] = given
    assert running.fit_descriptors(Settings()) == Settings()
    assert tuple(limits) == given
