"""Each slot counts for a declared function that reads the time before its slot."""

from functools import partial, wraps

import pytest

from everbell import Everbell, context

NIGHTLY = "0 2 * * *"


def export():
    return context().day_before


async def export_since(table="orders"):
    return [(lambda: context().previous_slot)(), table]


@wraps(export)
def decorated():
    return export()


def day_before():
    return "its own helper"


def backup():
    return context().date, day_before()


def misfire_of(function, **options):
    app = Everbell("shop", database="memory:")
    app.add(function, NIGHTLY, name="job", **options)
    return app.drafts["job"].definition.misfire


@pytest.mark.parametrize("function", [export, export_since, decorated, partial(export_since, "a")])
def test_it_catches_up_all_slots(function):
    assert misfire_of(function).policy == "all"


def test_its_date_or_a_helper_of_that_name_changes_nothing():
    assert misfire_of(backup).policy == "latest"


@pytest.mark.parametrize(("chosen", "policy"), [("latest", "all"), ("skip", "skip")])
def test_only_skip_turns_catching_up_off(chosen, policy):
    assert misfire_of(export, misfire=chosen).policy == policy


def test_it_keeps_its_window():
    misfire = misfire_of(export, misfire={"window": 600})

    assert misfire.policy == "all"
    assert misfire.window_s == 600


def test_latest_stores_the_same_job_as_no_policy():
    assert misfire_of(backup, misfire="latest") == misfire_of(backup)
