"""The table of alert events has a row for everything that a message or a form can show."""

from typing import get_args

import pytest

from everbell.domain.alerts.events import EVENT_KINDS, EventKind
from everbell.domain.jobs.actions import AlertOn


def test_each_kind_of_event_has_a_row() -> None:
    kinds = {kind for literal in get_args(EventKind) for kind in get_args(literal)}

    assert set(EVENT_KINDS) == kinds


def test_exactly_the_events_that_an_alert_can_select_have_a_label() -> None:
    labelled = {kind for kind, event in EVENT_KINDS.items() if event.label}

    assert labelled == set(get_args(AlertOn))


@pytest.mark.parametrize(("kind", "stored_as"), [("stalled", "missed"), ("repeated", "late")])
def test_a_special_case_has_the_level_of_its_stored_event(
    kind: EventKind, stored_as: AlertOn
) -> None:
    """Messages take the level from the stored event, so another one here would have no effect."""
    assert EVENT_KINDS[kind].level == EVENT_KINDS[stored_as].level
