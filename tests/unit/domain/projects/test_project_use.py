import pytest

from everbell.domain.fields import DAY_S
from everbell.domain.projects.project_use import ProjectUse


def test_what_a_project_used_comes_back_evenly_over_a_day():
    use = ProjectUse(DAY_S)
    assert use.used(1, 5.0) == 0
    use.add(1, 0.5, 5.0)
    use.add(1, 0.25, 5.0)
    assert use.used(1, 5.0) == pytest.approx(0.75)
    assert use.used(1, 5.0 + DAY_S / 2) == pytest.approx(0.25)
    assert use.used(1, 5.0 + 2 * DAY_S) == 0
    assert use.used(2, 5.0) == 0
    assert use.excess_s(1, 5.0) == pytest.approx(-DAY_S / 4)


def test_a_pause_saves_up_no_more_than_one_day():
    use = ProjectUse(DAY_S)
    use.add(1, 0.5, 0.0)
    use.add(1, 1.0, 100 * DAY_S)
    assert use.used(1, 100 * DAY_S) == pytest.approx(1.0)
